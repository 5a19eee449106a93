//! Creates and removes the Unix socket of the SQL port.

use std::{
    fs::{self, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail, ensure};
use tokio::net::{UnixListener, UnixStream};

/// Every local user may connect, as in PostgreSQL. The directory's mode can restrict that.
const MODE: u32 = 0o777;

/// A listening socket, whose file is removed when this is dropped.
pub(crate) struct UnixSocket {
    listener: UnixListener,
    path: PathBuf,
    inode: u64,
}

impl UnixSocket {
    /// Listens on the file that PostgreSQL's clients expect for this directory and port.
    pub(crate) async fn bind(directory: &Path, port: u16) -> Result<UnixSocket> {
        let path = directory.join(format!(".s.PGSQL.{port}"));
        let bound = async {
            remove_stale(&path).await?;
            let listener = UnixListener::bind(&path)?;
            let inode = fs::symlink_metadata(&path)?.ino();
            let socket = UnixSocket { listener, path: path.clone(), inode };
            fs::set_permissions(&path, Permissions::from_mode(MODE))?;
            anyhow::Ok(socket)
        };
        bound.await.with_context(|| format!("could not create Unix socket \"{}\"", path.display()))
    }

    pub(crate) async fn accept(&self) -> io::Result<UnixStream> {
        Ok(self.listener.accept().await?.0)
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        // Another server may have replaced the file.
        if fs::symlink_metadata(&self.path).is_ok_and(|file| file.ino() == self.inode)
            && let Err(error) = fs::remove_file(&self.path)
        {
            tracing::warn!(%error, path = %self.path.display(), "could not remove the Unix socket");
        }
    }
}

/// Removes the socket that a killed server left. Fails for a live socket and for any other file.
async fn remove_stale(path: &Path) -> Result<()> {
    let file = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    ensure!(file.file_type().is_socket(), "the file exists and is not a socket; remove it");
    match UnixStream::connect(path).await {
        Ok(_) => bail!("another server listens on it; choose another port or --unix-socket-dir"),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(fs::remove_file(path)?),
        Err(error) => Err(error.into()),
    }
}

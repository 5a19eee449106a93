//! The location of a backup: a directory, or a prefix in an S3 bucket.

use std::{
    fmt,
    fs::{File, Permissions},
    io::{self, ErrorKind, Write},
    ops::Range,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use cortex_tls::{NO_ROOTS, lacks_roots};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use object_store::{
    ClientConfigKey, Error, GetOptions, ObjectStore, ObjectStoreExt, PutMode,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey},
    local::LocalFileSystem,
    path::Path as Key,
};

use crate::{
    config::s3_location,
    data_dir::{make_durably, refuse_full},
};

/// The client retries throttled requests, but no conditional put whose outcome is unknown.
const PUTS_MAX: usize = 4;

/// All shards upload at once, so a request can be slow.
const TIMEOUT_DEFAULT: &str = "3min";

#[derive(Clone)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    root: Key,
    /// Set for a directory, whose writes `object_store` would not sync.
    directory: Option<PathBuf>,
    shown: String,
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

/// Returns one line. An error of the client repeats its causes, and may quote a response.
fn flat(error: Error) -> anyhow::Error {
    let cause = anyhow::Chain::new(&error).last().map(ToString::to_string).unwrap_or_default();
    let text = error.to_string();
    let text = if text.contains(&cause) { text } else { format!("{text}: {cause}") };
    anyhow!(Vec::from_iter(text.split_whitespace()).join(" "))
}

/// Builds the client of an endpoint without TLS, also on a system without root certificates.
fn plain_client(builder: AmazonS3Builder) -> Result<AmazonS3, Error> {
    let builder = builder.with_allow_http(true);
    // Where the certificates exist, a service for credentials may need them.
    let without_roots = AmazonS3ConfigKey::Client(ClientConfigKey::NoSystemCertificates);
    match builder.clone().build() {
        Err(error) if lacks_roots(&error) => builder.with_config(without_roots, "true").build(),
        built => built,
    }
}

/// Like `canonicalize`, for a path whose end may not exist.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    match (path.canonicalize(), path.parent().zip(path.file_name())) {
        (Err(error), Some((parent, name))) if error.kind() == ErrorKind::NotFound => {
            Ok(resolve(parent)?.join(name))
        }
        (resolved, _) => resolved,
    }
}

impl Store {
    /// Sends no request, and creates nothing.
    pub fn open(location: &Path) -> Result<Store> {
        let Some(rest) = s3_location(location) else { return Store::local(location) };
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        // The URL may hold a password, so the message does not show it.
        ensure!(
            !bucket.is_empty()
                && bucket.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it))
                && !prefix.contains('?'),
            "the URL must have the form s3://BUCKET/PREFIX: give credentials and the endpoint in \
             AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL"
        );
        let timeout = std::env::var("AWS_TIMEOUT").unwrap_or_else(|_| TIMEOUT_DEFAULT.to_owned());
        let builder = AmazonS3Builder::from_env()
            .with_bucket_name(bucket)
            .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), timeout);
        let endpoint = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint]
            .iter()
            .find_map(|it| builder.get_config_value(it));
        cortex_tls::install_default();
        let client = match endpoint.as_deref().map(|it| it.split_once("://")) {
            Some(Some(("http", _))) => plain_client(builder),
            Some(Some(("https", _))) | None => builder.build(),
            Some(_) => bail!("AWS_ENDPOINT_URL must begin with https:// or http://"),
        };
        let client = client.map_err(|error| match lacks_roots(&error) {
            true => anyhow!("{NO_ROOTS}: install ca-certificates, or set SSL_CERT_FILE"),
            false => flat(error),
        })?;
        let (objects, root) = (Arc::new(client), Key::parse(prefix)?);
        Ok(Store {
            objects,
            root,
            directory: None,
            shown: format!("s3://{}", rest.trim_end_matches('/')),
        })
    }

    pub fn local(path: &Path) -> Result<Store> {
        let shown = path.components().as_path().display().to_string();
        let path = std::path::absolute(path).and_then(|it| resolve(&it));
        let path = path.with_context(|| format!("could not use {shown}"))?;
        let (objects, root) = (Arc::new(LocalFileSystem::new()), Key::from_absolute_path(&path)?);
        Ok(Store { objects, root, directory: Some(path), shown })
    }

    pub fn child(&self, name: &str) -> Result<Store> {
        let (root, directory) = (self.key(name)?, self.directory.as_ref().map(|it| it.join(name)));
        Ok(Store {
            objects: self.objects.clone(),
            root,
            directory,
            shown: format!("{self}/{name}"),
        })
    }

    /// Rejects a name that leaves the location.
    fn key(&self, name: &str) -> Result<Key> {
        Ok(Key::parse(format!("{}/{name}", self.root))?)
    }

    /// True if a write into a folder has begun. In a bucket, an interrupted write leaves nothing.
    pub fn has_folder(&self, name: &str) -> bool {
        self.directory.as_ref().is_some_and(|it| it.join(name).is_dir())
    }

    pub async fn refuse_full(&self, hint: &str) -> Result<()> {
        if let Some(directory) = &self.directory {
            return refuse_full(directory, hint);
        }
        match std::pin::pin!(self.list("", "")?).try_next().await? {
            Some(name) => bail!("{self} is not empty (it holds {name}): {hint}"),
            None => Ok(()),
        }
    }

    /// Returns the names in a folder that sort after `after`, from the root and in any order.
    pub fn list(
        &self,
        folder: &str,
        after: &str,
    ) -> Result<impl Stream<Item = Result<String>> + use<>> {
        let (folder, store) = (self.key(folder)?, self.clone());
        let found = match after {
            "" => self.objects.list(Some(&folder)),
            _ => self.objects.list_with_offset(Some(&folder), &self.key(after)?),
        };
        let names = found.map(move |object| {
            let object = object.map_err(flat).with_context(|| format!("could not list {store}"))?;
            Ok(Key::from_iter(object.location.prefix_match(&store.root).into_iter().flatten())
                .into())
        });
        // A console of S3 creates an object for an empty folder.
        Ok(names.try_filter(|name: &String| std::future::ready(!name.is_empty())))
    }

    /// Returns `None` if the object is missing.
    pub async fn size(&self, name: &str) -> Result<Option<u64>> {
        self.found(name, self.objects.head(&self.key(name)?).await.map(|it| it.size))
    }

    /// Returns an object or a range of it, or `None` if the object is missing.
    pub async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let (key, options) = (self.key(name)?, GetOptions::new().with_range(range));
        self.found(name, async { self.objects.get_opts(&key, options).await?.bytes().await }.await)
    }

    fn found<T>(&self, name: &str, result: Result<T, Error>) -> Result<Option<T>> {
        match result {
            Err(Error::NotFound { .. }) => Ok(None),
            other => other
                .map(Some)
                .map_err(flat)
                .with_context(|| format!("could not read {self}/{name}")),
        }
    }

    /// Writes an object durably. Fails if it exists with other contents.
    pub async fn create(&self, name: &str, bytes: Bytes) -> Result<()> {
        // An attempt whose response was lost may have created the object.
        if self.put(name, &bytes, PutMode::Create).await?
            || self.get(name, None).await? == Some(bytes)
        {
            return Ok(());
        }
        bail!("could not write {self}/{name}: another backup is writing there")
    }

    pub async fn replace(&self, name: &str, bytes: Bytes) -> Result<()> {
        self.put(name, &bytes, PutMode::Overwrite).await.map(drop)
    }

    /// Returns false if the mode forbids to replace an existing object.
    async fn put(&self, name: &str, bytes: &Bytes, mode: PutMode) -> Result<bool> {
        let (key, context) = (self.key(name)?, || format!("could not write {self}/{name}"));
        if let Some(directory) = &self.directory {
            let (path, bytes) = (directory.join(name), bytes.clone());
            let written = tokio::task::spawn_blocking(move || put_file(&path, &bytes, &mode));
            return written.await?.with_context(context);
        }
        let mut n_puts = 1;
        loop {
            match self.objects.put_opts(&key, bytes.clone().into(), mode.clone().into()).await {
                Ok(_) => return Ok(true),
                Err(Error::AlreadyExists { .. }) => return Ok(false),
                // A server may reject the upload of an existing object by closing the connection.
                Err(_) if mode == PutMode::Create && self.objects.head(&key).await.is_ok() => {
                    return Ok(false);
                }
                Err(Error::Generic { .. }) if n_puts < PUTS_MAX => n_puts += 1,
                Err(error) => return Err(flat(error).context(context())),
            }
        }
    }

    pub async fn delete(&self, names: &[String]) -> Result<()> {
        let keys = names.iter().map(|it| self.key(it)).collect::<Result<Vec<_>>>()?;
        let mut deleted = self.objects.delete_stream(stream::iter(keys).map(Ok).boxed());
        while let Some(result) = deleted.next().await {
            match result {
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(error) => {
                    return Err(flat(error).context(format!("could not delete from {self}")));
                }
            }
        }
        if let Some(directory) = &self.directory {
            for (folder, _) in
                names.iter().filter_map(|it| it.rsplit_once('/')).filter(|it| it.0.contains('/'))
            {
                // This fails unless the folder is empty.
                let _ = std::fs::remove_dir(directory.join(folder));
            }
        }
        Ok(())
    }
}

fn put_file(path: &Path, bytes: &[u8], mode: &PutMode) -> io::Result<bool> {
    let (folder, name) = path.parent().zip(path.file_name()).ok_or(ErrorKind::InvalidInput)?;
    if !folder.is_dir() {
        make_durably(folder)?;
    }
    // With the object's name in front, the file of an interrupted write expires like the object.
    let mut file = tempfile::Builder::new()
        .prefix(&format!("{}.new", name.display()))
        .permissions(Permissions::from_mode(0o666))
        .tempfile_in(folder)?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    let renamed = match mode {
        PutMode::Create => match file.persist_noclobber(path) {
            Err(_) if path.exists() => return Ok(false),
            // Some network file systems have neither an exclusive rename nor hard links.
            other => other.or_else(|failed| failed.file.persist(path)),
        },
        _ => file.persist(path),
    };
    renamed?;
    File::open(folder)?.sync_all()?;
    Ok(true)
}

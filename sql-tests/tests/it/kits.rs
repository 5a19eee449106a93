//! Installs the dependencies of client and application tests into a per-user cache.
//!
//! The normal test run uses what is already installed. Only ignored tests, which `.ci/nightly`
//! runs, install packages. The package lists in `clients/` specify the versions.
//! `CORTEX_CLIENTS_CACHE` overrides the default location, ~/.cache/cortexdb/clients.

use std::{
    hash::{DefaultHasher, Hasher},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::note_skip;

#[derive(Clone, Copy, Debug)]
pub enum Kit {
    /// Drivers and frameworks of Python.
    Python,
    /// dbt, which needs different package versions.
    Dbt,
    /// MLflow and LangGraph, whose dependencies are large.
    AiStores,
    /// Superset, which needs SQLAlchemy 1.4.
    Superset,
    /// LangChain, LlamaIndex and Haystack, which need an older pgvector package.
    RagStores,
    /// Wagtail, Prefect and Synapse.
    SearchApps,
    /// Sentence Transformers and PyTorch, for the vector tutorial.
    EmbeddingModel,
    /// The embedded engine of Debezium, which needs Java.
    Debezium,
    /// node-postgres and the ORMs over it.
    Node,
    /// graphile-worker, PostGraphile and Sequelize.
    NodeApps,
    /// Playwright, which drives the system's Chromium.
    Browser,
    /// Debian's package of the JDBC driver.
    Jdbc,
}

impl Kit {
    /// The list of packages, below `clients/`.
    fn list(self) -> Option<&'static str> {
        match self {
            Self::Python => Some("requirements.txt"),
            Self::Dbt => Some("dbt_project/requirements.txt"),
            Self::AiStores => Some("ai_stores/requirements.txt"),
            Self::Superset => Some("superset_store/requirements.txt"),
            Self::RagStores => Some("rag_stores/requirements.txt"),
            Self::SearchApps => Some("search_apps/requirements.txt"),
            Self::EmbeddingModel => Some("tutorial/requirements.txt"),
            Self::Debezium => Some("debezium/requirements.txt"),
            Self::Node => Some("node/package.json"),
            Self::NodeApps => Some("node_apps/package.json"),
            Self::Browser => Some("browser/package.json"),
            Self::Jdbc => None,
        }
    }

    /// Returns the command that installs the listed packages into the current directory.
    fn installation(self) -> &'static str {
        match self {
            Self::Python
            | Self::Dbt
            | Self::AiStores
            | Self::Superset
            | Self::RagStores
            | Self::SearchApps
            | Self::Debezium
            | Self::EmbeddingModel => {
                "python3 -m venv . && bin/python -m pip install --quiet -r requirements.txt"
            }
            Self::Node | Self::NodeApps | Self::Browser => {
                "npm install --no-audit --no-fund --ignore-scripts"
            }
            Self::Jdbc => "apt-get download libpostgresql-jdbc-java && dpkg-deb -x *.deb .",
        }
    }

    /// Returns the path that clients use within the directory.
    fn used(self) -> &'static str {
        match self {
            Self::Python
            | Self::Dbt
            | Self::AiStores
            | Self::Superset
            | Self::RagStores
            | Self::SearchApps
            | Self::Debezium
            | Self::EmbeddingModel => "bin/python",
            Self::Node | Self::NodeApps | Self::Browser => "node_modules",
            Self::Jdbc => "usr/share/java/postgresql.jar",
        }
    }

    /// Returns the cache directory, which depends on the package list.
    fn folder(self) -> Result<PathBuf> {
        let variable = |name| std::env::var_os(name).map(PathBuf::from);
        let cache = variable("CORTEX_CLIENTS_CACHE")
            .or_else(|| Some(variable("XDG_CACHE_HOME")?.join("cortexdb/clients")))
            .or_else(|| Some(variable("HOME")?.join(".cache/cortexdb/clients")));
        let mut hasher = DefaultHasher::new();
        if let Some(list) = self.list() {
            hasher.write(&std::fs::read(script(list))?);
        }
        let name = format!("{self:?}-{:016x}", hasher.finish()).to_lowercase();
        Ok(cache.context("there is no home directory for the clients' cache")?.join(name))
    }

    /// Returns the path of the packages, or reports a skip if they are not installed.
    pub fn find(self) -> Result<Option<PathBuf>> {
        let used = self.folder()?.join(self.used());
        if used.exists() {
            return Ok(Some(used));
        }
        note_skip(format!("the kit {self:?} is not installed; the ignored tests do it"));
        Ok(None)
    }

    /// Returns the path of the packages, installing them if needed. Reports a skip if that is
    /// impossible.
    pub fn install(self) -> Result<Option<PathBuf>> {
        let folder = self.folder()?;
        let cache = folder.parent().context("a folder of the cache")?;
        std::fs::create_dir_all(cache)?;
        // Tests in several processes need the same packages.
        let lock = std::fs::File::create(cache.join("lock"))?;
        lock.lock()?;
        let used = folder.join(self.used());
        if used.exists() {
            return Ok(Some(used));
        }
        // Install into a temporary directory and rename it when complete.
        let new = tempfile::Builder::new().prefix("new-").tempdir_in(cache)?;
        if let Some(list) = self.list().map(script) {
            std::fs::copy(&list, new.path().join(list.file_name().context("a list's name")?))?;
        }
        let mut shell = Command::new("sh");
        let done = shell.args(["-c", self.installation()]).current_dir(new.path()).output()?;
        if !done.status.success() {
            let said = String::from_utf8_lossy(&done.stderr);
            note_skip(format!("the kit {self:?} cannot be installed here: {said}"));
            return Ok(None);
        }
        ensure!(new.path().join(self.used()).exists(), "{self:?} lacks {}", self.used());
        std::fs::rename(new.keep(), &folder)?;
        Ok(Some(used))
    }
}

/// Returns the path of a file in `clients/`.
pub fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(name)
}

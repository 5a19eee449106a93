//! Passes the evaluation context to the functions of a DataFusion plan.

use std::{any::Any, sync::Arc};

pub use cortex_kernels::session::*;
use datafusion::config::{ConfigEntry, ConfigExtension, ConfigOptions, ExtensionOptions};

/// The context as an extension of DataFusion's configuration, which is what reaches functions.
#[derive(Clone, Debug, Default)]
struct ContextExtension(Arc<EvalContext>);

impl ConfigExtension for ContextExtension {
    const PREFIX: &'static str = "cortex_context";
}

impl ExtensionOptions for ContextExtension {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }

    fn cloned(&self) -> Box<dyn ExtensionOptions> {
        Box::new(self.clone())
    }

    fn set(&mut self, key: &str, _value: &str) -> datafusion::error::Result<()> {
        datafusion::common::config_err!("{key} is not an option")
    }

    fn entries(&self) -> Vec<ConfigEntry> {
        Vec::new()
    }
}

/// Makes the context available to the functions in a plan. Call it on the session config of every
/// execution.
pub fn install(config: &mut ConfigOptions, context: Arc<EvalContext>) {
    config.extensions.insert(ContextExtension(context));
}

/// The context installed in a configuration; the default one (UTC, no session) if there is none.
pub fn installed(config: &ConfigOptions) -> Arc<EvalContext> {
    config
        .extensions
        .get::<ContextExtension>()
        .map(|extension| extension.0.clone())
        .unwrap_or_default()
}

//! The notices that a session has not sent to its client yet.

use cortex_session_api::statement::Notice;

/// Queue of notices, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Notices(Vec<Notice>);

impl Notices {
    /// Queues notices for the client.
    pub fn extend(&mut self, notices: impl IntoIterator<Item = Notice>) {
        self.0.extend(notices);
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Discards the notices of work that was undone.
    pub fn truncate(&mut self, n_kept: usize) {
        self.0.truncate(n_kept);
    }

    /// Queues a NOTICE that explains why a statement had no effect or only a partial one.
    pub fn notice(&mut self, message: String, detail: &str, hint: Option<&str>) {
        self.0.push(Notice {
            severity: "NOTICE",
            code: "00000",
            message,
            detail: Some(detail.to_owned()),
            hint: hint.map(str::to_owned),
        });
    }

    /// Sends an INFO message.
    pub fn info(&mut self, message: String) {
        let (severity, code) = ("INFO", "00000");
        self.0.push(Notice { severity, code, message, detail: None, hint: None });
    }

    /// Queues a WARNING.
    pub fn warning(&mut self, code: &'static str, message: impl Into<String>) {
        let (severity, message) = ("WARNING", message.into());
        self.0.push(Notice { severity, code, message, detail: None, hint: None });
    }

    /// Removes and returns all notices.
    pub(super) fn take(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.0)
    }
}

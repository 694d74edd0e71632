//! Why the settings cannot be used. The kind decides whether a service manager tries again.

/// An error in one line, which says what to do.
#[derive(Debug)]
pub enum SettingsError {
    /// The same settings fail each time.
    Wrong(String),
    /// A file or the name service has failed. A later start may succeed.
    Unavailable(String),
}

impl SettingsError {
    /// Returns the line.
    #[must_use]
    pub fn into_text(self) -> String {
        let (Self::Wrong(text) | Self::Unavailable(text)) = self;
        text
    }
}

impl From<String> for SettingsError {
    fn from(text: String) -> Self {
        Self::Wrong(text)
    }
}

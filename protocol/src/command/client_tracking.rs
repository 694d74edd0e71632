//! Parses the commands CLIENT TRACKING, CACHING, TRACKINGINFO and GETREDIR. With these commands, a
//! client that has its own cache asks the server to report changed keys.
//!
//! Errors have the same text as in Redis, if Redis has such an error. `Tracks::after` checks that a
//! new request is compatible with the present settings of the connection.

use bytes::Bytes;

use super::argument_reader::{REPEATED_ARGS_MAX, Words, failure, shown};
use crate::limits::{NAME_MAX, PREFIXES_MAX};
use crate::reply::{Code, Failure};

/// A CLIENT subcommand about tracking. With it, the client asks for reports of changed keys, or for
/// its present settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Track {
    /// CLIENT TRACKING ON …: starts the reports of changed keys.
    On(Tracks),
    /// CLIENT TRACKING OFF: ends the reports of changed keys.
    Off,
    /// CLIENT CACHING YES|NO: decides whether changes of the keys that the next command reads are
    /// reported.
    Caching(bool),
    /// CLIENT TRACKINGINFO: shows the present settings.
    Info,
    /// CLIENT GETREDIR: returns 0 if tracking is on, and -1 if it is off. Redirection to another
    /// connection is not supported.
    GetRedir,
}

/// The options of CLIENT TRACKING ON.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tracks {
    /// BCAST: the server reports every written key to the client, even if the client has never read
    /// it.
    pub broadcast: bool,
    /// PREFIX: with BCAST, only keys that start with one of these prefixes are reported. If the
    /// list is empty, all keys are reported.
    pub prefixes: Vec<Bytes>,
    /// OPTIN: the server reports changes only of those keys that the client has read directly after
    /// CLIENT CACHING YES.
    pub opt_in: bool,
    /// OPTOUT: the server reports changes of all keys that the client has read, except those that
    /// it has read directly after CLIENT CACHING NO.
    pub opt_out: bool,
    /// NOLOOP: the connection gets no reports about its own writes.
    pub no_loop: bool,
}

impl Tracks {
    fn check(&self) -> Result<(), Failure> {
        let err = |text: &str| Err(failure(Code::Err, text));
        if !self.broadcast && !self.prefixes.is_empty() {
            return err("PREFIX option requires BCAST mode to be enabled");
        }
        if self.broadcast && (self.opt_in || self.opt_out) {
            return err("OPTIN and OPTOUT are not compatible with BCAST");
        }
        if self.opt_in && self.opt_out {
            return err("You can't specify both OPTIN mode and OPTOUT mode");
        }
        for (at, prefix) in self.prefixes.iter().enumerate() {
            if let Some(other) = self.prefixes[at + 1..].iter().find(|other| overlap(prefix, other)) {
                return Err(overlapping(prefix, "another provided prefix", other));
            }
        }
        Ok(())
    }

    /// Returns the options that apply to a connection after a new CLIENT TRACKING ON. `self` holds
    /// the options of the new request, and `before` the present options of the connection.
    ///
    /// New prefixes are added to the present ones. All other options are replaced.
    ///
    /// # Errors
    /// When the new options are incompatible with the present ones.
    pub fn after(mut self, before: Option<&Self>) -> Result<Self, Failure> {
        before.map_or(Ok(()), |before| before.check_compatible(&self))?;
        let known = before.map(|before| &before.prefixes[..]).unwrap_or_default();
        for prefix in &self.prefixes {
            if let Some(other) = known.iter().find(|other| overlap(prefix, other)) {
                return Err(overlapping(prefix, "an existing prefix", other));
            }
        }
        if self.broadcast && self.prefixes.is_empty() {
            // Without prefixes, all keys are reported. The empty prefix has this effect, because
            // every key begins with it.
            self.prefixes.push(Bytes::new());
        }
        self.prefixes.extend_from_slice(known);
        self.prefixes.sort_unstable();
        self.prefixes.dedup();
        check_prefix_count(self.prefixes.len())?;
        Ok(self)
    }

    /// Returns true if the key begins with one of the prefixes of this connection. Only such keys
    /// are reported with BCAST.
    #[must_use]
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    fn check_compatible(&self, new: &Self) -> Result<(), Failure> {
        let again =
            "before disabling tracking for this client, and then re-enabling it with a different mode.";
        if self.broadcast != new.broadcast {
            return Err(failure(Code::Err, format!("You can't switch BCAST mode on/off {again}")));
        }
        if (self.opt_in && new.opt_out) || (self.opt_out && new.opt_in) {
            return Err(failure(Code::Err, format!("You can't switch OPTIN/OPTOUT mode {again}")));
        }
        Ok(())
    }
}

fn overlap(one: &Bytes, other: &Bytes) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

fn overlapping(prefix: &Bytes, what: &str, other: &Bytes) -> Failure {
    let text = format!(
        "Prefix '{}' overlaps with {what} '{}'. Prefixes for a single client must not overlap.",
        shown(prefix),
        shown(other)
    );
    failure(Code::Err, text)
}

fn check_prefix_count(prefixes: usize) -> Result<(), Failure> {
    if prefixes <= PREFIXES_MAX {
        return Ok(());
    }
    let text = format!(
        "{prefixes} prefixes exceed the limit of {PREFIXES_MAX} for a connection; use fewer, shorter ones"
    );
    Err(failure(Code::TooBig, text))
}

/// Parses the arguments of a CLIENT subcommand about tracking. `name` is the name of the
/// subcommand, such as TRACKING.
pub(super) fn track(name: &str, words: &mut Words<'_>) -> Result<Track, Failure> {
    match name {
        "TRACKING" => tracking(words),
        "CACHING" => {
            let word = argument(name, words)?;
            match word.to_ascii_uppercase().as_slice() {
                b"YES" => Ok(Track::Caching(true)),
                b"NO" => Ok(Track::Caching(false)),
                _ => Err(words.syntax("CLIENT CACHING requires YES or NO")),
            }
        }
        "TRACKINGINFO" => Ok(Track::Info),
        _ => Ok(Track::GetRedir),
    }
}

fn argument(name: &str, words: &mut Words<'_>) -> Result<Bytes, Failure> {
    if words.rest.is_empty() {
        let name = name.to_ascii_lowercase();
        let text = format!("wrong number of arguments for 'client|{name}' command; usage: {}", words.syntax);
        return Err(failure(Code::Err, text));
    }
    words.next()
}

fn tracking(words: &mut Words<'_>) -> Result<Track, Failure> {
    let switch = argument("TRACKING", words)?;
    words.limit_rest(REPEATED_ARGS_MAX, "option")?;
    let mut tracks = Tracks::default();
    while !words.rest.is_empty() {
        let option = words.next()?;
        match option.to_ascii_uppercase().as_slice() {
            b"BCAST" => tracks.broadcast = true,
            b"OPTIN" => tracks.opt_in = true,
            b"OPTOUT" => tracks.opt_out = true,
            b"NOLOOP" => tracks.no_loop = true,
            b"PREFIX" if !words.rest.is_empty() => {
                // The prefix is copied, because the argument shares the memory of the read buffer.
                // Without a copy, the whole buffer would stay in memory as long as the prefix is in
                // use.
                let prefix = Bytes::copy_from_slice(&words.next()?);
                if prefix.len() > NAME_MAX {
                    let text = format!("prefix of {} bytes exceeds the limit of {NAME_MAX}", prefix.len());
                    return Err(failure(Code::TooBig, text));
                }
                tracks.prefixes.push(prefix);
                check_prefix_count(tracks.prefixes.len())?;
            }
            b"REDIRECT" => {
                let text = "REDIRECT is not supported, because invalidations go to the connection that reads; send HELLO 3 \
                            and CLIENT TRACKING ON without REDIRECT on that connection";
                return Err(failure(Code::Err, text));
            }
            _ => return Err(words.syntax(&format!("unknown option '{}' of CLIENT TRACKING", shown(&option)))),
        }
    }
    match switch.to_ascii_uppercase().as_slice() {
        b"ON" => tracks.check().map(|()| Track::On(tracks)),
        b"OFF" => Ok(Track::Off),
        _ => Err(words.syntax("CLIENT TRACKING requires ON or OFF")),
    }
}

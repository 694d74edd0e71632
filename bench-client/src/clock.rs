//! The clock of the load generator. It reads the monotonic clock in nanoseconds, and has a timer
//! that is more exact than that of the tokio runtime, which rounds to milliseconds.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Nanoseconds since a fixed point in the past.
pub(crate) fn now_ns() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec.cast_unsigned() * NANOS_PER_SECOND + time.tv_nsec.cast_unsigned()
}

/// Converts a duration to nanoseconds. Durations that do not fit 64 bits (over 500 years) become
/// the highest value.
pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

pub(crate) use timer::Timer;

#[cfg(target_os = "linux")]
mod timer {
    use std::io;
    use std::os::fd::OwnedFd;

    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    };
    use tokio::io::unix::AsyncFd;

    use super::{NANOS_PER_SECOND, now_ns};

    /// Wakes one task at a given time. The timer of the tokio runtime is not used, because it can
    /// be up to a millisecond late. Latency is measured from the planned start of an operation, so
    /// this delay would be counted as latency of the server.
    pub(crate) struct Timer(AsyncFd<OwnedFd>);

    impl Timer {
        /// # Errors
        /// When the process has no file descriptor left.
        #[allow(
            deprecated,
            reason = "its successor is unsafe, for types whose descriptor changes; an OwnedFd's does not"
        )]
        pub(crate) fn new() -> io::Result<Self> {
            let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
            Ok(Self(AsyncFd::new(timerfd_create(TimerfdClockId::Monotonic, flags)?)?))
        }

        /// Waits until `now_ns` returns at least `at_ns`. Returns immediately if this time is in
        /// the past.
        pub(crate) async fn sleep_until(&self, at_ns: u64) -> io::Result<()> {
            if at_ns <= now_ns() {
                return Ok(());
            }
            let once = Timespec { tv_sec: 0, tv_nsec: 0 };
            let at = Timespec {
                tv_sec: (at_ns / NANOS_PER_SECOND).cast_signed(),
                tv_nsec: (at_ns % NANOS_PER_SECOND).cast_signed(),
            };
            let timer = Itimerspec { it_interval: once, it_value: at };
            timerfd_settime(self.0.get_ref(), TimerfdTimerFlags::ABSTIME, &timer)?;
            loop {
                let mut ready = self.0.readable().await?;
                let expirations = ready.try_io(|fd| Ok(rustix::io::read(fd.get_ref(), &mut [0; 8])?));
                if let Ok(read) = expirations {
                    return read.map(drop);
                }
            }
        }
    }
}

/// Other systems have no timerfd, so their latencies at a fixed rate can be a millisecond too high.
#[cfg(not(target_os = "linux"))]
mod timer {
    use std::io;
    use std::time::Duration;

    pub(crate) struct Timer;

    impl Timer {
        pub(crate) fn new() -> io::Result<Self> {
            Ok(Self)
        }

        pub(crate) async fn sleep_until(&self, at_ns: u64) -> io::Result<()> {
            if let Some(left_ns) = at_ns.checked_sub(super::now_ns()) {
                tokio::time::sleep(Duration::from_nanos(left_ns)).await;
            }
            Ok(())
        }
    }
}

//! Handles Ctrl-C. The first one ends the measurement, and the program then removes its keys and
//! messages. The second one ends the program immediately.

use std::process;
use std::sync::LazyLock;
use std::thread;

use tokio::signal::ctrl_c;
use tokio::sync::watch;

use crate::runtime::new_runtime;

/// The usual exit code of a program that was ended by Ctrl-C (128 + SIGINT).
const INTERRUPTED: i32 = 130;

/// True if the user has pressed Ctrl-C. A separate thread waits for the signal, because all other
/// threads may be busy.
static PRESSED: LazyLock<watch::Receiver<bool>> = LazyLock::new(|| {
    let (sender, receiver) = watch::channel(false);
    thread::spawn(move || {
        let Ok(runtime) = new_runtime() else { return };
        runtime.block_on(async {
            if ctrl_c().await.is_ok() {
                let _ = sender.send(true);
                if ctrl_c().await.is_ok() {
                    process::exit(INTERRUPTED);
                }
            }
        });
    });
    receiver
});

/// Returns true if the user has interrupted the program.
#[cfg(feature = "compare")]
pub(crate) fn is_interrupted() -> bool {
    *PRESSED.borrow()
}

/// Returns the result of `work`, or an error as soon as the user interrupts the program.
pub(crate) async fn unless_interrupted<T>(
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let mut pressed = PRESSED.clone();
    tokio::select! {
        result = work => result,
        Ok(_) = pressed.wait_for(|pressed| *pressed) => Err("interrupted".to_owned()),
    }
}

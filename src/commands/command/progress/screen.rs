//! The lines at the bottom of a terminal, which are redrawn in place. If stdout is no terminal,
//! nothing is drawn, and notes and events become the lines of a log.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcd_operator_client::clock;
use indicatif::{ProgressBar, ProgressDrawTarget};

use super::checklist::Frame;
use super::{Follower, log_line};
use crate::console::Console;
use crate::output::{Theme, one_line, say, style};

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// Draws on stdout. The last frame stays when this is dropped.
pub struct Screen {
    bar: ProgressBar,
    theme: Theme,
    is_suspended: AtomicBool,
}

impl Default for Screen {
    fn default() -> Self {
        Self::new()
    }
}

impl Screen {
    /// Draws nothing yet.
    pub fn new() -> Self {
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stdout());
        Self {
            bar: bar.with_style(style("{msg}")),
            theme: Theme::from_environment(),
            is_suspended: AtomicBool::new(false),
        }
    }

    /// Whether stdout is a terminal that can move its cursor. Nothing is drawn otherwise.
    pub fn is_live(&self) -> bool {
        !self.bar.is_hidden()
    }

    /// Replaces the frame.
    pub fn draw(&self, frame: &Frame) {
        if self.is_live() && !self.is_suspended.load(Ordering::SeqCst) {
            self.set(frame.render(self.theme));
        }
    }

    fn set(&self, text: String) {
        if text != self.bar.message() {
            self.bar.set_message(text);
            self.bar.force_draw();
        }
    }

    /// Prints a permanent line: above the frame on a terminal, and otherwise in the log.
    pub fn note(&self, elapsed: Duration, text: &str) {
        if self.is_live() {
            self.bar.suspend(|| say!("{}", one_line(text)));
        } else {
            say!("{}", log_line(elapsed, text));
        }
    }

    /// A follower that logs its events, unless the frame on a terminal shows them.
    pub fn follower(&self, timeout: Duration) -> Follower {
        if self.is_live() { Follower::new(timeout) } else { Console::Stdout.follower(timeout) }
    }

    /// Hides the frame while another program writes to the terminal.
    pub async fn suspend<T>(&self, program: impl Future<Output = T>) -> T {
        self.is_suspended.store(true, Ordering::SeqCst);
        self.set(String::new());
        let result = program.await;
        self.is_suspended.store(false, Ordering::SeqCst);
        result
    }

    /// Stops drawing, and moves the cursor below the last frame.
    pub fn close(&self) {
        let has_frame = self.is_live() && !self.bar.message().is_empty();
        self.bar.set_draw_target(ProgressDrawTarget::hidden());
        if has_frame {
            say!("\n");
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        self.close();
    }
}

/// Keeps calling `draw` until `work` is done, so that the times stay current while a request is slow.
pub async fn redraw_during<T>(work: impl Future<Output = T>, draw: impl Fn()) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        draw();
        tokio::select! {
            result = &mut work => return result,
            () = clock::sleep(REDRAW_INTERVAL) => {}
        }
    }
}

//! The `thalweg top` subcommand, which shows live metrics in the terminal.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use clap::Args;
use crossterm::event::{self, Event, KeyCode, KeyModifiers};

use crate::cli::GlobalOptions;
use crate::failure::{CommandError, Result, failed};
use crate::hint::hint;
use crate::logging::defer_warnings;
use crate::numbers::MetricsSnapshot;
use crate::stop::StopSignal;
use crate::top_view::TopView;

/// Maximum time between checks for key presses and signals.
const INPUT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Monitor topics, groups and queues in a full-screen view; press q to quit
#[derive(Args, Debug)]
pub(crate) struct Top {
    /// The refresh interval, such as 500ms
    #[arg(long, value_parser = parse_interval, default_value = "1s", value_name = "TIME")]
    interval: Duration,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let millis = u64::try_from(crate::units::parse_duration_millis(text)?).unwrap_or(0);
    if millis < 100 { Err("the minimum interval is 100 ms".to_owned()) } else { Ok(Duration::from_millis(millis)) }
}

impl Top {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        if common.json {
            return Err(CommandError::Usage(format!("top does not support --json: use {}", hint("stats --json"))));
        }
        if !io::stdout().is_terminal() || !io::stdin().is_terminal() {
            return failed(format!("top needs a terminal; {} prints the same metrics", hint("stats")));
        }
        let mut view = match MetricsSnapshot::read(common) {
            Ok(numbers) => TopView::new(common, numbers),
            // The directory exists but cannot be read as a data directory yet. Keep running, because an application may
            // be about to initialize it.
            Err(CommandError::Failed(text)) if common.dir.is_dir() => {
                let mut view = TopView::new(common, MetricsSnapshot::default());
                view.show_error(text);
                view
            }
            Err(error) => return Err(error),
        };
        let stop = StopSignal::on_signals()?;
        defer_warnings(|| {
            let mut terminal = ratatui::try_init()?;
            let outcome = self.run_refresh_loop(common, &mut view, &stop, &mut terminal);
            ratatui::restore();
            outcome
        })
    }

    fn run_refresh_loop(
        &self,
        common: &GlobalOptions,
        view: &mut TopView,
        stop: &StopSignal,
        terminal: &mut ratatui::DefaultTerminal,
    ) -> Result<()> {
        let mut next = Instant::now() + self.interval;
        while !stop.is_requested() {
            terminal.draw(|frame| view.draw(frame))?;
            let now = Instant::now();
            if next <= now {
                match MetricsSnapshot::read(common) {
                    Ok(numbers) => view.update(numbers),
                    Err(CommandError::Failed(text)) => view.show_error(text),
                    Err(error) => return Err(error),
                }
                // Computing the metrics from the logs can be slow. Delay the next refresh so that refreshing takes at
                // most a tenth of the time.
                next = now + self.interval.max(10 * now.elapsed());
                continue;
            }
            if event::poll((next - now).min(INPUT_POLL_INTERVAL))?
                && let Event::Key(key) = event::read()?
            {
                let is_control_c = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
                if is_control_c || matches!(key.code, KeyCode::Char('q' | 'Q') | KeyCode::Esc) {
                    break;
                }
            }
        }
        Ok(())
    }
}

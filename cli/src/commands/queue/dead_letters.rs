//! Listing, redriving and discarding dead letters.

use std::cell::RefCell;
use std::collections::BTreeSet;

use clap::Args;
use serde_json::{Value, json};
use thalweg::queue::{DeadLetter, JobId, ShareGroupDescription};
use thalweg::{Connection, ErrorKind};

use super::{check_none_missing, parse_job_id, preview, unknown_queue_error};
use crate::cli::GlobalOptions;
use crate::failure::{Result, failed};
use crate::output::{Output, notice};
use crate::record_format::insert_as_text_or_base64;
use crate::table::Table;
use crate::text::without_middle;
use crate::units::{self, pluralize};

/// Number of dead letters that are loaded into memory at a time.
const DEAD_LETTERS_PER_PAGE: usize = 1000;

/// The number of selected dead letters that a preview shows.
const PREVIEWED_LETTERS_MAX: usize = 5;

/// Maximum number of characters of a reason that a table shows.
const REASON_CHARS_MAX: usize = 80;

#[derive(Args, Debug)]
pub(super) struct LetterFilter {
    /// The name of the queue
    queue: String,
    /// Select only dead letters whose reason contains this text
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Select only the job with this id; can be repeated
    #[arg(long, value_parser = parse_job_id)]
    id: Vec<JobId>,
}

#[derive(Args, Debug)]
pub(super) struct LetterSelection {
    #[command(flatten)]
    filter: LetterFilter,
    /// Apply the change instead of counting the dead letters
    #[arg(long)]
    execute: bool,
}

#[derive(Args, Debug)]
pub(super) struct LetterListing {
    #[command(flatten)]
    filter: LetterFilter,
    /// The maximum number of dead letters to print. The default is all
    #[arg(short = 'n', long, value_name = "COUNT")]
    count: Option<usize>,
}

impl LetterFilter {
    fn includes(&self, letter: &DeadLetter) -> bool {
        self.reason.as_ref().is_none_or(|text| letter.message.contains(text))
            && (self.id.is_empty() || letter.job_id().is_some_and(|id| self.id.contains(&id)))
    }

    fn check_none_missing(&self, missing: BTreeSet<JobId>) -> Result<()> {
        let noun = if self.reason.is_some() { "dead letter for that reason" } else { "dead letter" };
        check_none_missing(&self.queue, noun, missing.into_iter())
    }

    /// Calls `visit` with the first `max` selected dead letters. Returns the number of all, and the selected ids that it has not found.
    fn visit_first(
        &self,
        common: &GlobalOptions,
        max: usize,
        mut visit: impl FnMut(&DeadLetter) -> Result<()>,
    ) -> Result<(usize, BTreeSet<JobId>)> {
        let (mut count, mut missing) = (0, BTreeSet::from_iter(self.id.iter().copied()));
        for_each(common, &self.queue, |letter| {
            let is_included = self.includes(letter);
            count += usize::from(is_included);
            if let Some(id) = letter.job_id().filter(|_| is_included) {
                missing.remove(&id);
            }
            if is_included && count <= max { visit(letter) } else { Ok(()) }
        })?;
        Ok((count, missing))
    }
}

impl LetterSelection {
    /// Refuses a reason that is empty or blank. An unset variable of a script produces one, and nearly every letter would match it.
    fn check_reason(&self) -> Result<()> {
        if self.filter.reason.as_ref().is_some_and(|text| text.trim().is_empty()) {
            return failed("--reason is empty, so nothing was changed; to select all dead letters, leave out --reason");
        }
        Ok(())
    }

    pub(super) fn redrive(&self, common: &GlobalOptions, to: Option<&str>, out: &mut Output) -> Result<()> {
        self.check_reason()?;
        if !self.execute {
            if let Some(topic) = to {
                common.open_read_only()?.topic(topic)?;
            }
            return self.preview(common, "sent again", out);
        }
        let (redriven, all_found) =
            self.change(common, |broker, filter| broker.redrive(&self.filter.queue, filter, to))?;
        let (sent, missing, conflicts) = (redriven.sent, redriven.missing, redriven.conflicts);
        let mut text = vec![format!("sent {sent} again")];
        text.extend((0 < missing).then(|| format!("{missing} had no copy, and their records are gone")));
        text.extend((0 < conflicts).then(|| {
            format!(
                "{conflicts} were kept, because other jobs hold their unique keys, or newer versions have succeeded"
            )
        }));
        let printed =
            out.json(&json!({"queue": self.filter.queue, "sent": sent, "missing": missing, "conflicts": conflicts}));
        let printed = printed.and_then(|()| text.iter().try_for_each(|line| out.text(line)));
        all_found.and_then(|()| Ok(printed?))
    }

    pub(super) fn discard(&self, common: &GlobalOptions, out: &mut Output) -> Result<()> {
        self.check_reason()?;
        if !self.execute {
            return self.preview(common, "discarded", out);
        }
        let (count, all_found) = self.change(common, |broker, filter| broker.discard(&self.filter.queue, filter))?;
        let text = format!("discarded {}", pluralize(count as u64, "dead letter"));
        let printed = out.report(&json!({"queue": self.filter.queue, "discarded": count}), text);
        all_found.and_then(|()| Ok(printed?))
    }

    /// Runs `change` with the selection as its filter, unless the queue does not exist. Also returns whether it has found each id.
    fn change<T>(
        &self,
        common: &GlobalOptions,
        change: impl FnOnce(&Connection, &dyn Fn(&DeadLetter) -> bool) -> thalweg::Result<T>,
    ) -> Result<(T, Result<()>)> {
        let missing = RefCell::new(BTreeSet::from_iter(self.filter.id.iter().copied()));
        let filter = |letter: &DeadLetter| {
            let is_included = self.filter.includes(letter);
            if let Some(id) = letter.job_id().filter(|_| is_included) {
                missing.borrow_mut().remove(&id);
            }
            is_included
        };
        let changed = common.change(|broker| {
            check_exists(common, &self.filter.queue, &broker.dead_letters_page(&self.filter.queue, None, 1)?, || {
                broker.share_group(&self.filter.queue)
            })?;
            Ok(change(broker, &filter)?)
        })?;
        Ok((changed, self.filter.check_none_missing(missing.take())))
    }

    /// Prints how many dead letters would be `done`, and the first of them.
    fn preview(&self, common: &GlobalOptions, done: &str, out: &mut Output) -> Result<()> {
        let mut table = empty_table();
        let (count, _) = self.filter.visit_first(common, PREVIEWED_LETTERS_MAX, |letter| {
            add_row(&mut table, letter);
            Ok(())
        })?;
        let letters = pluralize(count as u64, "dead letter");
        let text = format!("{letters} would be {done}; nothing was changed: --execute does it");
        out.report(&json!({"queue": self.filter.queue, "selected": count}), text)?;
        if !table.is_empty() {
            out.table(&table)?;
        }
        if PREVIEWED_LETTERS_MAX < count {
            out.text(format!("and {} more, which `queue dead-letters` lists", count - PREVIEWED_LETTERS_MAX))?;
        }
        Ok(())
    }
}

/// Fails if `queue` has neither dead letters nor a group.
fn check_exists(
    common: &GlobalOptions,
    queue: &str,
    letters: &[DeadLetter],
    describe: impl FnOnce() -> thalweg::Result<ShareGroupDescription>,
) -> Result<()> {
    let is_unknown = |error: thalweg::Error| matches!(error.kind(), ErrorKind::GroupIdNotFound { .. });
    let is_mirror = queue == "mirror"; // has dead letters, but is not a share group
    if letters.is_empty() && !is_mirror && describe().is_err_and(is_unknown) {
        Err(unknown_queue_error(common, queue))
    } else {
        Ok(())
    }
}

/// Visits the dead letters of a queue a page at a time.
fn for_each(common: &GlobalOptions, queue: &str, mut visit: impl FnMut(&DeadLetter) -> Result<()>) -> Result<()> {
    let broker = common.open_read_only()?;
    let mut letters = broker.dead_letters_page(queue, None, DEAD_LETTERS_PER_PAGE)?;
    check_exists(common, queue, &letters, || broker.share_group(queue))?;
    loop {
        letters.iter().try_for_each(&mut visit)?;
        if letters.len() < DEAD_LETTERS_PER_PAGE {
            return Ok(());
        }
        letters = broker.dead_letters_page(queue, letters.last(), DEAD_LETTERS_PER_PAGE)?;
    }
}

impl LetterListing {
    pub(super) fn print(&self, common: &GlobalOptions, out: &mut Output) -> Result<()> {
        let (mut table, max) = (empty_table(), self.count.unwrap_or(usize::MAX));
        let (count, missing) = self.filter.visit_first(common, max, |letter| {
            if common.json {
                out.json(&to_json(letter))?;
            } else {
                add_row(&mut table, letter);
            }
            Ok(())
        })?;
        out.table(&table)?;
        out.flush()?;
        if max < count {
            notice(format!("{max} of {count} selected dead letters are listed; pass a larger -n for more"));
        }
        self.filter.check_none_missing(missing)
    }
}

fn to_json(letter: &DeadLetter) -> Value {
    let mut line = json!({"queue": letter.group, "topic": letter.origin.topic(), "partition": letter.origin.partition(),
        "offset": letter.offset, "id": letter.job_id().map(|id| id.to_string()), "tries": letter.delivery_count,
        "given_up": letter.letter.timestamp, "reason": letter.message});
    if let Some(line) = line.as_object_mut() {
        insert_as_text_or_base64(line, "value", Some(letter.letter.value.as_deref().unwrap_or_default()));
    }
    line
}

fn empty_table() -> Table {
    Table::new(&["OFFSET", "ATTEMPTS", "DEAD SINCE", "REASON", "JOB", "ID"]).with_numbers(0..2)
}

fn add_row(table: &mut Table, letter: &DeadLetter) {
    table.add_row([
        letter.offset.to_string(),
        letter.delivery_count.to_string(),
        units::time_text(letter.letter.timestamp),
        without_middle(&letter.message, REASON_CHARS_MAX).into_owned(),
        preview(letter.letter.value.as_deref().unwrap_or_default()),
        letter.job_id().map(|id| id.to_string()).unwrap_or_default(),
    ]);
}

//! The parts of a queue's page that group and filter its dead letters.

use maud::{Html, html};
use thalweg::queue::{BrowsedJob, JobPage, JobPosition, JobState, JobStatus, QueueSummary};

use crate::ui::http::{Request, Result};
use crate::ui::reasons::{self, ReasonFilter};
use crate::ui::urls::{self, Url};
use crate::ui::view::text::{count_of, number, prose};
use crate::ui::view::widgets::{ROWS_PER_PAGE, paginate};

/// One page reads at most this many dead letters, in this many calls.
const LETTERS_PER_READ: usize = 1000;
const READS_PER_PAGE: usize = 10;

pub(in crate::ui) fn url(queue: &str, filter: ReasonFilter<'_>) -> Url {
    filter.fields().fold(urls::queue(queue).with("state", "dead"), |url, (name, value)| url.with(name, value))
}

fn reason_of(job: &BrowsedJob) -> &str {
    if let JobStatus::Dead { last_failure, .. } = &job.status { last_failure } else { "" }
}

/// Returns up to `max` letters after a position that the request's filter selects.
fn find(request: &Request, queue: &str, after: Option<JobPosition>, max: usize) -> Result<JobPage> {
    let (filter, browser, mut found) = (ReasonFilter::of(request), request.snapshot.jobs()?, JobPage::default());
    found.next = after;
    for _ in 0..READS_PER_PAGE {
        let page = browser.page(queue, JobState::Dead, found.next, LETTERS_PER_READ)?;
        found.jobs.extend(page.jobs.into_iter().filter(|job| filter.matches(reason_of(job))));
        found.next = page.next;
        if max < found.jobs.len() {
            found.jobs.truncate(max);
            found.next = found.jobs.last().and_then(|job| job.dead_letter);
        }
        if found.next.is_none() || found.jobs.len() == max {
            break;
        }
    }
    Ok(found)
}

pub(super) fn filtered_page(request: &Request, queue: &str, after: Option<JobPosition>) -> Result<JobPage> {
    find(request, queue, after, ROWS_PER_PAGE)
}

pub(super) fn filter_form(request: &Request, queue: &str) -> Html {
    let (filter, is_grouped) = (ReasonFilter::of(request), request.field("by").is_some());
    html! {
        form.toolbar.filters role="search" data-keep action=(urls::queue(queue)) {
            input type="hidden" name="state" value="dead";
            label { span { "Reason contains" } input name="reason" value=[filter.text] placeholder="any text, case-sensitive"; }
            .buttons {
                button { "List" }
                button name="by" value="reason" { "Group by reason" }
                @if filter.is_set() || is_grouped { a.button href=(urls::queue(queue).with("state", "dead")) { "Show all" } }
            }
        }
        @if let Some(pattern) = filter.pattern() { p.notice.inset.wrap { "Reasons like " code { (prose(pattern)) } } }
    }
}

pub(super) fn groups(request: &Request, queue: &QueueSummary) -> Result<Html> {
    let letters = find(request, &queue.name, None, usize::MAX)?;
    let groups = reasons::group(letters.jobs.iter().map(reason_of));
    let ((rows, pager), list) = (paginate(request, groups.len())?, url(&queue.name, ReasonFilter::of(request)));
    Ok(html! {
        @if letters.next.is_some() {
            p.notice.inset {
                "These counts are of the newest " (number((LETTERS_PER_READ * READS_PER_PAGE) as u64)) " of "
                (count_of(queue.dead, "dead letter")) ". A group's list and its actions cover all."
            }
        }
        .scroll { table {
            thead { tr { th { "Reason" } th.number { "Dead letters" } } }
            tbody { @for (pattern, count) in &groups[rows] {
                @let url = ReasonFilter::url_of_group(list.clone(), pattern);
                tr data-row=(url) {
                    td.wrap { a href=(url) { @if pattern.trim().is_empty() { "–" } @else { (prose(pattern)) } } }
                    td.number { (number(*count)) }
                }
            } }
        } }
        (pager)
    })
}

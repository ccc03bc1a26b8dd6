//! Headings, tiles, pagers, empty states and notices.

use std::ops::Range;

use maud::{Html, ToHtml, html};

use super::text::{command, count_of, name, number, prose};
use crate::misses::{describe_gap, describe_miss};
use crate::ui::directory::Snapshot;
use crate::ui::http::{Request, Result};
use crate::ui::urls::Url;

/// The number of rows in one page of a table.
pub(in crate::ui) const ROWS_PER_PAGE: usize = 50;

/// Shows the links to the parent pages, the title, and `extras` such as badges and buttons.
pub(in crate::ui) fn heading(parents: &[(&str, Url)], title: &str, extras: Html) -> Html {
    html! {
        .heading {
            @if !parents.is_empty() {
                nav.crumbs aria-label="Parent pages" { @for (label, url) in parents { a href=(url) { (name(label)) } } }
            }
            .title { h1 { (name(title)) } (extras) }
        }
    }
}

pub(in crate::ui) fn tile(label: &str, value: impl ToHtml, detail: impl ToHtml) -> Html {
    html! { .card.tile { span.label { (label) } strong { (value) } span.muted { (detail) } } }
}

pub(in crate::ui) fn empty(title: &str, advice: Html) -> Html {
    html! { .empty { strong { (title) } p.muted { (advice) } } }
}

/// Shows a count, dimmed if it is zero.
pub(in crate::ui) fn count(count: u64) -> Html {
    html! { span.zero[count == 0] { (number(count)) } }
}

pub(in crate::ui) fn tab(url: Url, is_current: bool, label: Html) -> Html {
    html! { a href=(url) aria-current=[is_current.then_some("page")] { (label) } }
}

/// Returns the rows of the requested page among `total` rows, and the links to its neighbours.
pub(in crate::ui) fn paginate(request: &Request, total: usize) -> Result<(Range<usize>, Html)> {
    let pages = total.div_ceil(ROWS_PER_PAGE).max(1);
    let page = request.parsed_field::<usize>("page")?.unwrap_or(1).clamp(1, pages);
    let rows = (page - 1) * ROWS_PER_PAGE..total.min(page * ROWS_PER_PAGE);
    let url = |page: usize| request.url_without(&["page"]).with("page", page);
    let pager = html! {
        @if 1 < pages {
            nav.card-foot.pager aria-label="Pages" {
                span.muted { (number(rows.start as u64 + 1)) "–" (number(rows.end as u64)) " of " (number(total as u64)) }
                @if 1 < page { a.button href=(url(1)) { "First" } a.button href=(url(page - 1)) rel="prev" { "Previous" } }
                @if page < pages { a.button href=(url(page + 1)) rel="next" { "Next" } a.button href=(url(pages)) { "Last" } }
            }
        }
    };
    Ok((rows, pager))
}

/// Lists the records that the running application has missed, as far as `is_shown` selects them.
pub(in crate::ui) fn missed_records(snapshot: &Snapshot, is_shown: impl Fn(&str, Option<&str>) -> bool) -> Html {
    const ROWS_MAX: usize = 10;
    let Some(application) = &snapshot.application else {
        let gaps = snapshot.stored_offsets().filter(|(group, offset)| is_shown(offset.partition.topic(), Some(group)));
        let gaps: Vec<_> = gaps.filter_map(|(group, offset)| describe_gap(group, offset)).collect();
        return html! {
            @if !gaps.is_empty() {
                section #missed.notice.warning {
                    strong { "Records were deleted before a group had committed them" }
                    ul { @for gap in gaps.iter().take(ROWS_MAX) { li.wrap { (gap) } } }
                    @if ROWS_MAX < gaps.len() { p { "The page of each group lists the others." } }
                }
            }
        };
    };
    let details = application.misses.details.iter();
    let shown: Vec<_> = details.filter(|missed| is_shown(&missed.topic, missed.group.as_deref())).collect();
    let total = shown.iter().map(|missed| missed.count).sum();
    html! {
        @if !shown.is_empty() {
            section #missed.notice.warning {
                strong { "The application has missed " (count_of(total, "record")) " since its start" }
                ul { @for missed in shown.iter().take(ROWS_MAX) { li.wrap { (prose(&describe_miss(missed))) } } }
                @if ROWS_MAX < shown.len() { p { code { (command("stats")) } " lists the others." } }
            }
        }
    }
}

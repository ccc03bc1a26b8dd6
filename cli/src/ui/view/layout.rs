//! The frame around every page.

use axum::http::StatusCode;
use maud::{DOCTYPE, Html, html};

use super::text::{command, name, prose};
use crate::ui::directory::Progress;
use crate::ui::http::{Reply, Request};
use crate::ui::urls::Url;

const UPDATE_INTERVAL_MS: u32 = 2000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::ui) enum Section {
    Overview,
    Queues,
    Topics,
    Groups,
    None,
}

/// Each section with its path, its label and its key.
const NAVIGATION: [(Section, &str, &str, &str); 4] = [
    (Section::Overview, "/", "Overview", "o"),
    (Section::Queues, "/queues", "Queues", "q"),
    (Section::Topics, "/topics", "Topics", "t"),
    (Section::Groups, "/groups", "Groups", "g"),
];

pub(in crate::ui) struct Page {
    section: Section,
    title: String,
    body: Html,
    update_interval_ms: Option<u32>,
    /// Whether a browser without scripts reloads the page. That discards any input, so only pages that wait for news do it.
    reloads: bool,
}

impl Page {
    pub(in crate::ui) fn new(section: Section, title: impl Into<String>, body: Html) -> Self {
        Page { section, title: title.into(), body, update_interval_ms: Some(UPDATE_INTERVAL_MS), reloads: false }
    }

    /// Keeps the browser from reloading the page, because that would repeat a search or change a preview.
    pub(in crate::ui) fn without_updates(self) -> Self {
        Page { update_interval_ms: None, ..self }
    }

    pub(in crate::ui) fn with_fast_updates(self) -> Self {
        Page { update_interval_ms: Some(UPDATE_INTERVAL_MS / 4), reloads: true, ..self }
    }
}

impl From<Page> for Reply {
    fn from(page: Page) -> Self {
        Reply::Page(page)
    }
}

pub(in crate::ui) fn render(request: &Request, page: Page) -> Html {
    let dashboard = &request.dashboard;
    let report = request.field("report").and_then(|number| dashboard.reports.get(number.parse().ok()?));
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (name(&page.title)) " · thalweg" }
                link rel="icon" href=(Url::from_encoded_path("/assets/icon.svg"));
                link rel="stylesheet" href=(Url::from_encoded_path("/assets/app.css"));
                script type="module" src=(Url::from_encoded_path("/assets/app.js")) {}
                @if page.reloads && page.update_interval_ms.is_some() { noscript { meta http-equiv="refresh" content="2"; } }
            }
            body data-update=[page.update_interval_ms] {
                a.skip href="#main" { "Skip to the content" }
                header #header {
                    .bar {
                        a.brand href=(Url::from_encoded_path("/")) { img src=(Url::from_encoded_path("/assets/icon.svg")) alt="" width="24" height="24"; "thalweg" }
                        nav aria-label="Sections" {
                            @for (section, path, label, key) in NAVIGATION {
                                a href=(Url::from_encoded_path(path)) data-key=(key) aria-current=[(section == page.section).then_some("page")] { (label) }
                            }
                        }
                        .states {
                            @if dashboard.is_read_only { span.pill { "read-only" } }
                            @match &request.snapshot.application {
                                _ if dashboard.directory.is_application_stuck() => span.state.dead { "Not answering" },
                                Some(_) => span.state.done { "Running" },
                                None if request.snapshot.was_killed => span.state.dead { "Not running" },
                                None => span.state { "Not running" },
                            }
                        }
                    }
                }
                .messages role="status" {
                    p #connection.notice.warning hidden {}
                    @if let Some(report) = report { p #report.notice.success { (report) } }
                }
                main #main {
                    @if let Some(newest) = request.snapshot.possible_losses().last() {
                        p #losses.notice.warning.wrap {
                            "A possible loss of records is on record: " (name(&newest.to_string())) ". "
                            code { (command("losses")) } " lists and clears them."
                        }
                    }
                    @if request.snapshot.progress != Progress::Complete {
                        p #reading.notice { "The directory is still being read. The missing figures follow in a moment." }
                    }
                    (page.body)
                }
                footer {
                    span.path { (name(&dashboard.directory.path().to_string_lossy())) }
                    span.keys {
                        kbd { "o" } kbd { "q" } kbd { "t" } kbd { "g" } " sections " kbd { "j" } kbd { "k" } " rows " kbd { "/" } " search"
                    }
                }
            }
        }
    }
}

pub(in crate::ui) fn failure(status: StatusCode, message: &str, is_action: bool) -> Page {
    let title = match status {
        _ if is_action => "The action has failed",
        StatusCode::NOT_FOUND => "Not found",
        StatusCode::BAD_REQUEST => "Invalid request",
        StatusCode::SERVICE_UNAVAILABLE => "One moment",
        _ => "This page is not available",
    };
    let body = html! {
        .card.dialog {
            h1 { (title) }
            p.wrap { (prose(message)) }
            .buttons { a.button href=(Url::from_encoded_path("/")) { "Go to the overview" } }
        }
    };
    let page = Page { reloads: status == StatusCode::SERVICE_UNAVAILABLE, ..Page::new(Section::None, title, body) };
    if is_action || status == StatusCode::BAD_REQUEST { page.without_updates() } else { page }
}

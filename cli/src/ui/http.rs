//! The adapter between the HTTP framework and the pages, which are blocking functions.

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::{FromRequestParts, RawPathParams, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{Html as HtmlResponse, IntoResponse, Redirect, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use maud::Html;
use thalweg::ErrorKind;

use super::Dashboard;
use super::directory::Snapshot;
use super::urls::Url;
use super::view::layout::{self, Page};
use crate::directory::is_owner_gone;
use crate::position::Position;

/// The size limit of a form, in bytes.
const FORM_BYTES_MAX: usize = 64 << 10;

/// How often a page that is in progress checks whether the application has stopped answering.
const STUCK_CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) type Result<T, E = Refusal> = std::result::Result<T, E>;

type Handler = fn(&Request) -> Result<Reply>;

#[derive(Clone)]
pub(super) struct Request {
    pub(super) dashboard: Arc<Dashboard>,
    pub(super) snapshot: Arc<Snapshot>,
    path: String,
    /// The parameters of the route, such as a queue's name.
    route: Vec<(String, String)>,
    /// The query of a page, or the form of an action.
    fields: Vec<(String, String)>,
}

pub(super) enum Reply {
    Page(Page),
    Redirect(Url),
    Download { file_name: String, bytes: Vec<u8> },
}

/// A request that has failed, with a message for the user.
pub(super) struct Refusal {
    status: StatusCode,
    pub(super) message: String,
    /// The application has ended, and the request has changed nothing, so it can be repeated with a new snapshot.
    needs_new_snapshot: bool,
}

impl Refusal {
    fn new(status: StatusCode, message: impl Display) -> Self {
        Refusal { status, message: message.to_string(), needs_new_snapshot: false }
    }

    pub(super) fn bad_input(message: impl Display) -> Self {
        Refusal::new(StatusCode::BAD_REQUEST, message)
    }

    pub(super) fn not_found(message: impl Display) -> Self {
        Refusal::new(StatusCode::NOT_FOUND, message)
    }

    pub(super) fn unread() -> Self {
        Refusal::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "The directory is still being read. This page returns when that is done.",
        )
    }

    fn outdated() -> Self {
        let message = "The directory has changed, and is being read again. This page returns when that is done.";
        Refusal::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    fn application_stuck() -> Self {
        let message =
            "The application does not answer. It may be suspended or overloaded. This page returns when it answers.";
        Refusal::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    /// Keeps the request from being repeated, because its change may have taken effect.
    pub(super) fn after_change(self) -> Self {
        Refusal { needs_new_snapshot: false, ..self }
    }

    pub(super) fn conflict(message: impl Display) -> Self {
        Refusal::new(StatusCode::CONFLICT, message)
    }

    pub(super) fn failed(message: impl Display) -> Self {
        Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }
}

impl From<thalweg::Error> for Refusal {
    fn from(error: thalweg::Error) -> Self {
        let is_application_gone = is_owner_gone(&error);
        let status = match error.kind() {
            _ if is_application_gone => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::GroupIdNotFound { .. } | ErrorKind::UnknownTopicOrPartition { .. } => StatusCode::NOT_FOUND,
            ErrorKind::IllegalArgument { .. } | ErrorKind::InvalidTopic { .. } | ErrorKind::InvalidGroupId => {
                StatusCode::BAD_REQUEST
            }
            ErrorKind::NonEmptyGroup { .. } | ErrorKind::DirectoryLocked { .. } => StatusCode::CONFLICT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Refusal { status, message: error.to_string(), needs_new_snapshot: is_application_gone }
    }
}

impl Request {
    /// Returns a parameter of the route.
    pub(super) fn name(&self, parameter: &str) -> &str {
        self.route.iter().find(|(name, _)| name == parameter).map_or("", |(_, value)| value)
    }

    pub(super) fn fields(&self, field: &str) -> impl Iterator<Item = &str> {
        self.fields.iter().filter(move |(name, _)| name == field).map(|(_, value)| value.as_str())
    }

    /// Returns a field, unless it is missing or empty.
    pub(super) fn field(&self, field: &str) -> Option<&str> {
        self.fields(field).find(|value| !value.is_empty())
    }

    pub(super) fn parsed_field<T: FromStr<Err: Display>>(&self, field: &str) -> Result<Option<T>> {
        self.field(field).filter(|text| !text.trim().is_empty()).map(|text| parse(field, text)).transpose()
    }

    pub(super) fn parsed_name<T: FromStr<Err: Display>>(&self, parameter: &str) -> Result<T> {
        parse(parameter, self.name(parameter))
    }

    /// Returns the URL of this page without the given fields, and without those that apply only once.
    pub(super) fn url_without(&self, omitted: &[&str]) -> Url {
        let is_kept = |name: &str| !omitted.contains(&name) && !["token", "report"].contains(&name);
        let kept = self.fields.iter().filter(|(name, value)| is_kept(name) && !value.is_empty());
        kept.fold(Url::from_encoded_path(&self.path), |url, (name, value)| url.with(name, value))
    }

    pub(super) fn with_field(&self, field: &str, value: impl Display) -> Self {
        let mut request = self.clone();
        request.fields.retain(|(name, _)| name != field);
        request.fields.push((field.to_owned(), value.to_string()));
        request
    }

    /// Parses a field with an offset or a time. An offset may have separators, because the pages print them.
    pub(super) fn position_field(&self, field: &str) -> Result<Option<Position>> {
        let Some(text) = self.field(field).map(str::trim).filter(|text| !text.is_empty()) else { return Ok(None) };
        let is_grouped = text.split(',').skip(1).all(|group| group.len() == 3);
        let number = Some(text.replace(',', "")).filter(|number| is_grouped && number.parse::<i64>().is_ok());
        Position::parse(number.as_deref().unwrap_or(text)).map(Some).map_err(Refusal::bad_input)
    }

    pub(super) fn may_change(&self) -> bool {
        !self.dashboard.is_read_only
    }

    /// Ends an action: goes to `url`, where `report` is shown.
    pub(super) fn report(&self, url: Url, report: Html) -> Reply {
        Reply::Redirect(url.with("report", self.dashboard.reports.insert(report)))
    }
}

pub(super) fn parse<T: FromStr<Err: Display>>(name: &str, text: &str) -> Result<T> {
    text.trim().parse().map_err(|error| Refusal::bad_input(format!("The {name} in this request is invalid: {error}")))
}

pub(super) fn page(handler: Handler) -> MethodRouter<Arc<Dashboard>> {
    route(MethodFilter::GET, handler)
}

pub(super) fn action(handler: Handler) -> MethodRouter<Arc<Dashboard>> {
    route(MethodFilter::POST, handler)
}

fn route(method: MethodFilter, handler: Handler) -> MethodRouter<Arc<Dashboard>> {
    on(method, async move |State(dashboard): State<Arc<Dashboard>>, request: axum::extract::Request| {
        let (mut head, body) = request.into_parts();
        let Ok(route) = RawPathParams::from_request_parts(&mut head, &()).await else {
            return (StatusCode::BAD_REQUEST, "The path is not valid UTF-8.\n").into_response();
        };
        let Ok(form) = to_bytes(body, FORM_BYTES_MAX).await else {
            return (StatusCode::PAYLOAD_TOO_LARGE, "The form is incomplete, or has more than 64 KiB.\n")
                .into_response();
        };
        let is_action = !head.method.is_safe();
        let fields = if is_action { &form } else { head.uri.query().unwrap_or_default().as_bytes() };
        let request = Request {
            snapshot: dashboard.directory.snapshot(),
            dashboard,
            path: head.uri.path().to_owned(),
            route: route.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            fields: form_urlencoded::parse(fields).into_owned().collect(),
        };
        let copy = request.clone();
        let mut task = tokio::task::spawn_blocking(move || respond(copy, handler, is_action));
        let responded = loop {
            match tokio::time::timeout(STUCK_CHECK_INTERVAL, &mut task).await {
                Ok(responded) => break responded,
                // An action keeps waiting, because it may still take effect.
                Err(_) if !is_action && request.dashboard.directory.is_application_stuck() => {
                    return refuse(&request, &Refusal::application_stuck(), is_action);
                }
                Err(_) => {}
            }
        };
        responded.unwrap_or_else(|_| (StatusCode::INTERNAL_SERVER_ERROR, "This page has a bug.\n").into_response())
    })
}

fn respond(mut request: Request, handler: Handler, is_action: bool) -> Response {
    let mut reply = if is_action && !request.may_change() {
        Err(Refusal::new(StatusCode::FORBIDDEN, "These pages were started with --read-only."))
    } else if request.dashboard.directory.is_application_stuck() {
        Err(Refusal::application_stuck())
    } else if request.dashboard.directory.is_outdated() {
        Err(Refusal::outdated())
    } else {
        handler(&request)
    };
    if reply.as_ref().is_err_and(|refusal| refusal.needs_new_snapshot) {
        let directory = &request.dashboard.directory;
        directory.replace_snapshot(Some(Arc::clone(&request.snapshot)));
        request.snapshot = directory.snapshot();
        reply = if directory.is_outdated() { Err(Refusal::outdated()) } else { handler(&request) };
    }
    match reply {
        Ok(Reply::Page(page)) => HtmlResponse(layout::render(&request, page).into_string()).into_response(),
        Ok(Reply::Redirect(url)) => Redirect::to(&url.to_string()).into_response(),
        Ok(Reply::Download { file_name, bytes }) => {
            let disposition = format!("attachment; filename=\"{file_name}\"");
            ([(CONTENT_TYPE, "application/octet-stream".to_owned()), (CONTENT_DISPOSITION, disposition)], bytes)
                .into_response()
        }
        Err(refusal) => refuse(&request, &refusal, is_action),
    }
}

fn refuse(request: &Request, refusal: &Refusal, is_action: bool) -> Response {
    let page = layout::failure(refusal.status, &refusal.message, is_action);
    (refusal.status, HtmlResponse(layout::render(request, page).into_string())).into_response()
}

pub(super) fn asset(content_type: &'static str, text: &'static str) -> Response {
    ([(CONTENT_TYPE, content_type)], text).into_response()
}

pub(super) fn not_found(_: &Request) -> Result<Reply> {
    Err(Refusal::not_found("There is no page at this address."))
}

//! The page of one record of a topic.

use maud::html;
use thalweg::{ErrorKind, FetchOptions, IsolationLevel, Offset};

use crate::ui::http::{Refusal, Reply, Request, Result};
use crate::ui::urls::{self, Url};
use crate::ui::view::layout::{Page, Section};
use crate::ui::view::payload;
use crate::ui::view::text::full_time;
use crate::ui::view::widgets::heading;

pub(in crate::ui) fn show(request: &Request) -> Result<Reply> {
    let (reader, name) = (request.snapshot.reader()?, request.name("topic"));
    let (number, offset): (i32, Offset) = (request.parsed_name("partition")?, request.parsed_name("offset")?);
    let partition = request.dashboard.directory.partition(reader, &reader.topic(name)?, number)?;
    let missing = || {
        Refusal::not_found(format!(
            "Partition {number} of {name} has no record at offset {offset}. It may have been deleted."
        ))
    };
    let records = match partition.fetch(offset, &FetchOptions::new().max_bytes(1)) {
        Err(error) if matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }) => return Err(missing()),
        fetched => fetched?.decode(true)?,
    };
    let record = records.iter().next().filter(|record| record.offset() == offset).ok_or_else(missing)?;
    if request.field("download").is_some() {
        let bytes = record.value().unwrap_or_default().to_vec();
        return Ok(Reply::Download { file_name: format!("{name}-{number}-{offset}.bin"), bytes });
    }
    let headers: Vec<_> =
        record.headers().map(|header| (header.key().into_owned(), header.value().map(<[u8]>::to_vec))).collect();
    let committed = FetchOptions::new().max_bytes(1).isolation_level(IsolationLevel::ReadCommitted);
    let is_committed =
        partition.fetch(offset, &committed)?.decode(true)?.iter().next().is_some_and(|first| first.offset() == offset);
    let title = format!("Record {offset}");
    let browse = urls::topic(name).with("partition", number).with("from", offset);
    let body = html! {
        (heading(
            &[("Topics", Url::from_encoded_path("topics")), (name, urls::topic(name))],
            &title,
            html! { a.button.push href=(browse) { "Browse from here" } },
        ))
        @if !is_committed { p.notice.warning { "This record is part of a transaction that is open or was aborted." } }
        section.card {
            dl.facts {
                dt { "Partition" } dd { (number) }
                dt { "Time" } dd { (full_time(record.timestamp())) }
                dt { "Key" } dd { (payload::field(record.key())) }
            }
        }
        (payload::card("Value", record.value(), &request.url_without(&[]).with("download", 1)))
        (payload::headers_card(&headers))
    };
    Ok(Page::new(Section::Topics, format!("{title} of {name}"), body).without_updates().into())
}

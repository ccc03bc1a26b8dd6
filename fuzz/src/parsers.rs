//! The targets for formats that have a checksum. Each tries its input as it is, and with checksums that a fuzzer could not guess.

use thalweg::fuzzing;

use crate::data_dir::Files;
use crate::runner::directory::Directory;

const FRAME_HEADER_LEN: usize = 32;

/// The length of an entry of the journal before the name of its topic. Its last six bytes are the lengths of its batches and of that name.
const ENTRY_HEADER_LEN: usize = 46;

thread_local! {
    static DIRECTORY: Directory = Directory::create();
}

pub fn checkpoint(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    fuzzing::checkpoint(&text);
    fuzzing::checkpoint(&with_correct_text_checksum(&text));
}

pub fn journal(bytes: &[u8]) {
    fuzzing::journal(bytes);
    let mut corrected = bytes.to_vec();
    correct_frame_checksums(&mut corrected, 0, correct_entry_checksums);
    fuzzing::journal(&corrected);
}

pub fn recover(bytes: &[u8]) {
    let mut corrected = bytes.to_vec();
    fuzzing::correct_batch_checksums(&mut corrected);
    DIRECTORY.with(|directory| {
        for bytes in std::iter::once(bytes).chain((corrected != bytes).then_some(&corrected[..])) {
            directory.write(&Files::new());
            fuzzing::recover(directory.dir(), bytes);
        }
    });
}

pub(crate) fn with_correct_text_checksum(text: &str) -> String {
    let body = text.rsplit_once("crc32 ").map_or(text, |(body, _)| body);
    format!("{body}crc32 {:08x}\n", crc32fast::hash(body.as_bytes()))
}

/// Recomputes the checksums of the frames in `file`, after `change_entries` has seen the entries of each.
pub(crate) fn correct_frame_checksums(file: &mut [u8], journal_id: u64, change_entries: fn(&mut [u8])) {
    let mut position = 0;
    while let Some((header, rest)) =
        file.get_mut(position..).and_then(|rest| rest.split_at_mut_checked(FRAME_HEADER_LEN))
    {
        let len = u32::from_be_bytes(header[4..8].try_into().unwrap()) as usize;
        let present = len.min(rest.len());
        change_entries(&mut rest[..present]);
        header[24..28].copy_from_slice(&crc32fast::hash(&rest[..present]).to_be_bytes());
        let header_crc = crc32fast::hash(&[&journal_id.to_be_bytes()[..], &header[..28]].concat());
        header[28..].copy_from_slice(&header_crc.to_be_bytes());
        position = (position + FRAME_HEADER_LEN + len).next_multiple_of(8);
    }
}

fn correct_entry_checksums(mut entries: &mut [u8]) {
    while let Some((header, rest)) = entries.split_at_mut_checked(ENTRY_HEADER_LEN) {
        let batches_len = u32::from_be_bytes(header[40..44].try_into().unwrap()) as usize;
        let topic_len = usize::from(u16::from_be_bytes([header[44], header[45]]));
        let Some((entry, rest)) = rest.split_at_mut_checked(topic_len + batches_len) else { return };
        fuzzing::correct_batch_checksums(&mut entry[topic_len..]);
        entries = rest;
    }
}

//! The protocol of the local socket, and its client. The owner's side is in `ipc_broker`.
//!
//! Each layer defines the [calls](call) for its own operations, and `ipc_broker/request.rs` lists them all.
//!
//! # Frames
//!
//! | frame | content after its length, a `u32` |
//! |---|---|
//! | request | `u64` id, `u16` key of the call, `bool` whether it may have been received before, the call's fields |
//! | response | `u64` id of the request, `bool` whether it succeeded, the result or the error |
//!
//! [`wire`] has the encoding of the fields. The owner handles the requests of a connection in order, but a request that
//! waits does not delay the responses to later ones.
//!
//! # Versions
//!
//! The first request is [`Hello`], with the highest version that the client speaks. The owner answers with the version
//! that both use. Within a version, a release may add calls, kinds of error, topic settings, and fields at the end of a
//! response: an older client ignores the fields and settings, and shows an unknown error's message. An older owner
//! answers an unknown call with `UnsupportedVersion`. Any other change needs a new version.
//!
//! # After a lost connection
//!
//! The client repeats a request according to its [`CallKind`]. A request that appends carries a [`BatchStamp`], which is
//! stored in the header of its batch. The log's producer state therefore shows whether a repeated request was stored,
//! also after a restart and after the records were deleted.
//!
//! A closing owner ends with a response of the id 0, which has the id of the last request that it has handled. The client may repeat
//! any later one.
//!
//! The owner closes a connection only after it has stopped handling its requests, and the client reconnects only after
//! that, or when the directory has another owner. A request and its repetition are thus never handled at the same time.
//!
//! [`BatchStamp`]: crate::record::BatchStamp

mod call;
mod client;
mod errors;
mod frame;
mod pending_append;
mod stamps;
mod values;
mod wire;

pub(crate) use call::{
    Call, CallKind, Cancel, Goodbye, Heartbeat, Hello, PROTOCOL_VERSION, Run, WantDirectory, Welcome, calls,
};
pub(crate) use client::{CallId, Client, SessionHook, notify_owner};
pub(crate) use frame::{FrameReader, FrameWriter, RequestHeader, encode_response};
#[cfg(any(test, feature = "_fuzzing"))]
pub(crate) use frame::{decode_response, encode_request};
pub(crate) use pending_append::PendingAppend;
pub(crate) use values::{Properties, to_owned_properties, with_borrowed_properties};
pub(crate) use wire::{Added, Decoder, Wire, encode, wire_enum, wire_struct};

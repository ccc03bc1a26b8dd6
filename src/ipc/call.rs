//! The definition of a call, and the calls that manage a connection.

use std::time::Duration;

use super::wire::{Wire, wire_struct};
use crate::error::Result;
use crate::sys::FileId;

/// The highest version of the protocol that this release speaks. It also speaks all earlier ones.
pub(crate) const PROTOCOL_VERSION: u16 = 1;

/// A request, with the type of its response.
pub(crate) trait Call: Wire {
    /// The number that identifies the call in a frame. It is never reused.
    const KEY: u16;
    const KIND: CallKind;
    type Response: Wire + Clone + Send + 'static;
}

/// A call whose implementation needs only `Context`. A handle in the owner's process runs it directly.
pub(crate) trait Run<Context>: Call {
    fn run(self, context: &Context) -> Result<Self::Response>;
}

/// How a client treats a request that it has sent, if the connection is lost before the response arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    /// It repeats the request, which is harmless.
    Idempotent,
    /// Like `Idempotent`, for a request that can wait indefinitely. Closing the client does not wait for it.
    LongPoll,
    /// It repeats the request, and the owner recognizes the repetition. If the owner does not return, the outcome is unknown.
    Deduplicated,
    /// It reports that the outcome is unknown.
    AtMostOnce,
    /// It drops the request, because a [`SessionHook`](super::SessionHook) submits a new one. These precede all others of a session.
    Opening,
}

impl CallKind {
    /// Returns whether closing the client waits for the response.
    pub(super) fn is_awaited(self) -> bool {
        !matches!(self, CallKind::LongPoll | CallKind::Opening)
    }
}

/// Defines calls. Each entry has a key, a [`CallKind`], the request's fields, and the type of the response. An entry that
/// ends with a closure also implements [`Run`].
macro_rules! calls {
    ($(
        $(#[$doc:meta])*
        $key:literal $kind:ident $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty),* $(,)? } -> $response:ty
        $(= |$context:ident: &$context_type:ty| $body:expr)?;
    )*) => {$(
        $(#[$doc])*
        #[derive(Debug)]
        pub(crate) struct $name { $($(#[$field_doc])* pub(crate) $field: $type),* }

        $crate::ipc::wire_struct! { $name { $($field),* } }

        impl $crate::ipc::Call for $name {
            const KEY: u16 = $key;
            const KIND: $crate::ipc::CallKind = $crate::ipc::CallKind::$kind;
            type Response = $response;
        }

        $crate::ipc::calls!(@run $name { $($field),* } $($context $context_type, $body)?);
    )*};
    (@run $name:ident { $($field:ident),* }) => {};
    (@run $name:ident { $($field:ident),* } $context:ident $context_type:ty, $body:expr) => {
        impl $crate::ipc::Run<$context_type> for $name {
            fn run(self, $context: &$context_type) -> $crate::error::Result<Self::Response> {
                let $name { $($field),* } = self;
                $body
            }
        }
    };
}
pub(crate) use calls;

calls! {
    /// Opens a session. Its fields stay the same in all versions.
    0 Idempotent Hello { version: u16, directory: FileId } -> Welcome;
    /// Shows that the client is alive. It gets no response.
    1 Idempotent Heartbeat {} -> ();
    /// Ends the wait of the request `id`, which then fails with `Wakeup`. It gets no response of its own.
    2 Idempotent Cancel { id: u64 } -> ();
    /// Releases the session's jobs without counting an attempt, because the client is closing.
    3 Idempotent Goodbye {} -> ();
    /// Tells a tool that has borrowed the directory that an application waits for it.
    4 Idempotent WantDirectory {} -> ();
}

/// The terms of a session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Welcome {
    pub(crate) version: u16,
    pub(crate) process_id: u32,
    pub(crate) request_bytes_max: usize,
    /// How long the client may be silent before the owner ends the session.
    pub(crate) timeout: Duration,
}

wire_struct! { Welcome { version, process_id, request_bytes_max, timeout } }

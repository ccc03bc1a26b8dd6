//! Every public item of the released version, used as a program could. That it compiles is the test; only errors are looked
//! at when it runs.
//!
//! Types of arguments and results are written out; `generic.rs` has what an argument of more than one type may be.

#![expect(dead_code, reason = "it is compiled, not called")]
#![expect(deprecated, reason = "former names go on working")]
#![expect(clippy::type_complexity, reason = "types are written out")]

use std::panic::{RefUnwindSafe, UnwindSafe};

/// What is true of all types that hold nothing but data.
pub(crate) trait Plain: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe {}

impl<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + ?Sized> Plain for T {}

/// The type has all these traits.
macro_rules! implements {
    ($type:ty: $($traits:tt)+) => {{
        fn all<T: ?Sized + $($traits)+>() {}
        let _: fn() = all::<$type>;
    }};
}

/// A struct that may get more fields: these can be moved out of it.
macro_rules! fields {
    ($type:ty { $($field:ident: $of:ty),+ }) => {
        let _ = |it: $type| { $(let _moved: $of = it.$field;)+ };
    };
}

/// An enum that may get more variants: these can be made.
macro_rules! variants {
    ($type:ident: $($variant:ident),+) => {
        let _ = [$($type::$variant),+];
    };
}

mod broker;
mod consumer;
mod errors;
mod generic;
mod groups;
mod own;
mod partition;
mod producer;
mod serialization;
mod settings;
mod simulation;
mod tools;
mod typed;

/// The chapters of the manual are modules.
mod manual {
    #[expect(unused_imports, reason = "there is nothing in them to use")]
    use thalweg::manual::{compaction, durability, fetch, groups, producer};
}

/// Programs ask for them by name; the compiler warns of one that is gone.
const FEATURES: [bool; 8] = [
    cfg!(feature = "async"),
    cfg!(feature = "avro"),
    cfg!(feature = "gzip"),
    cfg!(feature = "lz4"),
    cfg!(feature = "serde"),
    cfg!(feature = "simulation"),
    cfg!(feature = "snappy"),
    cfg!(feature = "zstd"),
];

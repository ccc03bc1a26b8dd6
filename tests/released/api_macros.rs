//! The macros in which `api.py` writes the public items of a release. In their input, `[T: Bound]` stands for `<T: Bound>`, and
//! `this` for `self`.

#![allow(unused_macros, reason = "a release need not have items of every kind")]

/// The items can be imported from the module.
macro_rules! paths {
    ($($module:ident)::+ => $($name:ident),+) => {
        const _: () = { use $($module)::+::{$($name),+}; };
    };
}

/// A module, a trait (implemented by `S`) or a type has these functions. Each is called with exactly the bounds that it had.
macro_rules! functions {
    (in $($module:ident)::+ => $($functions:tt)+) => {
        const _: () = {
            use $($module)::+ as module;
            struct Caller;
            impl Caller { calls! { [] [module] $($functions)+ } }
        };
    };
    (trait $name:ident => $($functions:tt)+) => {
        const _: () = { calls! { [] [S] $($functions)+ } };
    };
    ([$($generics:tt)*] $owner:ty => $($functions:tt)+) => {
        const _: () = {
            struct Caller<Owner: ?Sized>(Owner);
            impl<$($generics)*> Caller<$owner> { calls! { [] [<$owner>] $($functions)+ } }
        };
    };
    ($owner:ty => $($functions:tt)+) => { functions! { [] $owner => $($functions)+ } };
}

/// Like `functions!`, for functions that can be called in constants.
macro_rules! const_functions {
    ($owner:ty => $($functions:tt)+) => {
        const _: () = { calls! { [const] [<$owner>] $($functions)+ } };
    };
}

/// Defines, for each signature, a function that forwards its arguments to the crate's function of the same name.
macro_rules! calls {
    ($qualifier:tt $owner:tt $(
        fn $name:ident $([$($generics:tt)*])? ($($arguments:tt)*) $(-> $result:ty)? $(where [$($bounds:tt)*])?;
    )+) => {
        $(calls! { @one $qualifier $owner $name [$($($generics)*)?] ($($arguments)*) [$($result)?] [$($($bounds)*)?] })+
    };
    (@one [$($qualifier:tt)?] [$($owner:tt)+] $name:ident [$($generics:tt)*] ($($argument:ident: $type:ty),*)
        [$($result:ty)?] [$($bounds:tt)*]
    ) => {
        $($qualifier)? fn $name<$($generics)*>($($argument: $type),*) $(-> $result)? where $($bounds)* {
            $($owner)+::$name($($argument),*)
        }
    };
}

/// The type has these methods, which take `self` and one argument and return `Self`.
macro_rules! setters {
    ($owner:ty => $($name:ident($type:ty)),+) => {
        functions! { $owner => $(fn $name(this: $owner, value: $type) -> $owner;)+ }
    };
}

/// The type has these methods, which take only `&self`.
macro_rules! getters {
    ($owner:ty => $($name:ident -> $result:ty),+) => {
        functions! { $owner => $(fn $name(this: &$owner) -> $result;)+ }
    };
}

/// The type implements these traits.
macro_rules! implements {
    ([$($generics:tt)*] $type:ty $(where [$($bounds:tt)*])? => $($traits:tt)+) => {
        const _: () = {
            use std::marker::PhantomData;
            fn check<$($generics)*>(it: PhantomData<$type>) -> PhantomData<impl ?Sized + $($traits)+>
            where $($($bounds)*)? {
                it
            }
        };
    };
    ($type:ty => $($traits:tt)+) => { implements! { [] $type => $($traits)+ } };
}

/// These fields can be moved out of the struct, which may gain more.
macro_rules! fields {
    ($type:ty => $($field:ident: $of:ty),+) => {
        const _: fn($type) = |it| { $(let _moved: $of = it.$field;)+ };
    };
}

/// The struct can be built from exactly these fields.
macro_rules! all_fields {
    ($type:ty => $($field:ident: $of:ty),+) => {
        const _: fn($($of),+) -> $type = |$($field),+| { type Struct = $type; Struct { $($field),+ } };
    };
}

/// These variants can be built. The enum may gain more.
macro_rules! variants {
    ($type:ty => $($variant:ident $({ $($field:tt: $of:ty),+ })?),+) => {
        const _: () = {
            type Enum = $type;
            fn any<T>() -> T { unreachable!() }
            fn build() { $(Enum::$variant { $($($field: any::<$of>()),+)? };)+ }
        };
    };
}

/// The enum has exactly these variants.
macro_rules! all_variants {
    ($type:ty => $($variant:ident $({ $($fields:tt)+ })?),+) => {
        variants! { $type => $($variant $({ $($fields)+ })?),+ }
        const _: fn($type) = |it| { type Enum = $type; match it { $(Enum::$variant { .. })|+ => {} } };
    };
}

/// These variants can be matched. They may gain fields.
macro_rules! open_variants {
    ($type:ty => $($variant:ident $({ $($field:tt: $of:ty),+ })?),+) => {
        const _: fn(&$type) = |it| {
            type Enum = $type;
            $(
                if let Enum::$variant { .. } = it {}
                $($(if let Enum::$variant { $field: field, .. } = it { let _: &$of = field; })+)?
            )+
        };
    };
}

/// Constants and unit structs, with their types.
macro_rules! values {
    ($($value:path: $type:ty),+) => { $(const _: $type = $value;)+ };
}

/// Type aliases, with the types that they stand for.
macro_rules! aliases {
    ($($alias:ty = $type:ty),+) => { $(const _: Option<&$alias> = None::<&$type>;)+ };
}

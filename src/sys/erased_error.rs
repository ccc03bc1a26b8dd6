//! Access to the causes of an error that is known only to implement `Display`.

use std::any::TypeId;
use std::error::Error;
use std::io;

/// Returns `value` as a `dyn Error` if `T` is a `Box<dyn Error>` or an `io::Error`.
///
/// Downcasting with `Any` is not possible here, because `T` need not be `'static`.
#[expect(unsafe_code, reason = "a downcast without a 'static bound")]
pub(crate) fn as_error<'a, T>(value: &'a T) -> Option<&'a (dyn Error + 'a)> {
    let (id, pointer) = (typeid::of::<T>(), std::ptr::from_ref(value));
    // SAFETY: equal type ids mean that `T` is the type that each branch casts to, apart from the lifetime bound of its
    // trait object. That bound outlives `'a`, because `value` is borrowed for `'a`, and a shared reference may shorten
    // the bound to `'a`.
    unsafe {
        if id == TypeId::of::<Box<dyn Error>>() {
            Some(&**pointer.cast::<Box<dyn Error + 'a>>())
        } else if id == TypeId::of::<Box<dyn Error + Send>>() {
            Some(&**pointer.cast::<Box<dyn Error + Send + 'a>>())
        } else if id == TypeId::of::<Box<dyn Error + Send + Sync>>() {
            Some(&**pointer.cast::<Box<dyn Error + Send + Sync + 'a>>())
        } else if id == TypeId::of::<io::Error>() {
            Some(&*pointer.cast::<io::Error>())
        } else {
            None
        }
    }
}

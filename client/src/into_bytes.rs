//! Keys and values as arguments, owned or borrowed.

use std::{borrow::Cow, sync::Arc};

use bytes::{Bytes, BytesMut};

/// Key or value as an argument: anything that is `Into<Bytes>`, a byte literal, or a reference to a string or
/// to bytes, which is copied.
///
/// ```no_run
/// # async fn example(kv: spine_client::Kv, name: &str) -> Result<(), spine_client::Error> {
/// let key = format!("users/{name}");
/// kv.put(&key, b"\x01").await?;
/// kv.get(&name).await?;
/// # Ok(())
/// # }
/// ```
///
/// A `&str` or `&[u8]` that isn't `'static` needs a further `&`, like `name` above. Without it, the compiler
/// chooses the conversion of `Bytes` for literals, and reports that the borrow must outlive `'static`.
///
/// The compiler infers `Marker`. It only keeps the implementations for references apart from the one for
/// `Into<Bytes>`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` can't be used as a key or a value",
    note = "pass a `String`, a `Vec<u8>` or `Bytes`, a reference to one, or a literal"
)]
pub trait IntoBytes<Marker> {
    /// Converts the argument.
    fn convert(self) -> Bytes;
}

/// Marker of arguments that are moved.
#[derive(Debug)]
pub enum Moved {}

/// Marker of arguments that are copied.
#[derive(Debug)]
pub enum Copied {}

impl<T: Into<Bytes>> IntoBytes<Moved> for T {
    fn convert(self) -> Bytes {
        self.into()
    }
}

/// The types are listed, because a call would be ambiguous for any type that is also `Into<Bytes>`.
macro_rules! copied {
    ($($type:ty),+) => {$(
        impl IntoBytes<Copied> for &$type {
            fn convert(self) -> Bytes {
                self[..].to_owned().into()
            }
        }
    )+};
}

copied!(String, &String, &str, Box<str>, Arc<str>, Cow<'_, str>);
copied!(Vec<u8>, &Vec<u8>, &[u8], Box<[u8]>, Arc<[u8]>, Cow<'_, [u8]>, Bytes, &Bytes, BytesMut);

impl<const N: usize> IntoBytes<Copied> for &[u8; N] {
    fn convert(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl<const N: usize> IntoBytes<Copied> for &&[u8; N] {
    fn convert(self) -> Bytes {
        Bytes::copy_from_slice(*self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Client, Compare, Op, Topic};

    #[test]
    #[allow(clippy::needless_borrows_for_generic_args, reason = "the borrows are the subject")]
    fn keys_are_given_by_value_or_by_reference() {
        fn generic<K: Into<Bytes>>(key: K) -> Topic {
            Topic::key(key)
        }
        let text = String::from("k");
        let (vector, bytes) = (text.clone().into_bytes(), Bytes::from("k"));
        let (borrowed, slice, literal) = (text.as_str(), vector.as_slice(), b"k");
        let topics = [
            Topic::key(&text),
            Topic::key(&borrowed),
            Topic::key(&vector),
            Topic::key(&slice),
            Topic::key(&bytes),
            Topic::key(literal),
            Topic::key(&literal),
            Topic::key(text.clone()),
            generic(vector.clone()),
        ];
        assert!(topics.iter().all(|topic| *topic == Topic::key("k")), "{topics:?}");
        assert_eq!(["k"].map(Topic::prefix), [Topic::prefix(&text)]);
        assert_eq!(Op::put(&text, &vector), Op::put("k", "k"));
        assert_eq!(Compare::value(&bytes, b"k"), Compare::value("k", "k"));
    }

    /// Compiles only if a call with an owned key can still be spawned.
    #[expect(dead_code, reason = "the compiler is the test")]
    fn spawn(client: Client, key: impl Into<Bytes> + Send + 'static) {
        tokio::spawn(async move { client.kv.put(key, "v").await });
    }
}

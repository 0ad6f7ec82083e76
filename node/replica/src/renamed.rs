//! Names that types had in release 0.3.0. Each alias stands in the module where its type was.

/// Declares deprecated aliases: `renamed! { Old => New, }`.
macro_rules! renamed {
    ($($old:ident => $new:ty,)+) => {$(
        #[doc(hidden)]
        #[deprecated = concat!("renamed to `", stringify!($new), "` in 0.4.0")]
        pub type $old = $new;
    )+};
}

pub(crate) use renamed;

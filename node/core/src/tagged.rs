//! Structures that can get new fields in later releases.
//!
//! Entries and rows are encoded by position, so an ordinary stored structure can't get new fields. A
//! structure declared with [`tagged_fields!`] can: only the fields that differ from their defaults are
//! encoded, each with its number. A new field is appended at the end and needs a new feature level. Stored
//! data stays valid.

/// Declares such a structure, and an enum with one variant for each encoded field.
macro_rules! tagged_fields {
    (
        $(#[$doc:meta])*
        $vis:vis $name:ident encoded as $field:ident {
            $($(#[$member_doc:meta])* $member:ident: $type:ty => $variant:ident,)*
        }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        $vis struct $name {
            $($(#[$member_doc])* pub $member: $type,)*
        }

        #[derive(serde::Deserialize)]
        enum $field {
            $($variant($type),)*
        }

        impl $name {
            /// True if all fields have their defaults.
            $vis fn is_empty(&self) -> bool {
                *self == Self::default()
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeSeq;

                // The author of every write is encoded several times, so no field is cloned for that.
                #[derive(serde::Serialize)]
                enum Borrowed<'a> {
                    $($variant(&'a $type),)*
                }
                let unset = Self::default();
                let fields = [$((self.$member != unset.$member).then_some(Borrowed::$variant(&self.$member))),*];
                let mut set = serializer.serialize_seq(Some(fields.iter().flatten().count()))?;
                fields.iter().flatten().try_for_each(|field| set.serialize_element(field))?;
                set.end()
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let mut read = Self::default();
                for field in Vec::<$field>::deserialize(deserializer)? {
                    match field {
                        $($field::$variant(value) => read.$member = value,)*
                    }
                }
                Ok(read)
            }
        }
    };
}

pub(crate) use tagged_fields;

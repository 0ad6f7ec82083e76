//! Encoding of the rows of nodes, instances and checks. Rows with details have their own form, which came
//! with feature level 3.
//!
//! Each of these rows begins with the name of a node, which is never empty. So an empty name marks the form
//! with details:
//!
//! ```text
//! node name, rest of the row
//! "", details, node name, rest of the row
//! ```
//!
//! A row without details has the same bytes as in older releases, and so the same digest.

use std::{fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, SeqAccess, Visitor},
    ser::SerializeTuple,
};

use crate::id::NodeName;

/// Encodes a row. `details` is `None` if no field of the details is set.
pub(crate) fn serialize<S: Serializer>(
    serializer: S,
    node: &NodeName,
    details: Option<&impl Serialize>,
    rest: &impl Serialize,
) -> Result<S::Ok, S::Error> {
    let mut row = serializer.serialize_tuple(if details.is_some() { 4 } else { 2 })?;
    if let Some(details) = details {
        row.serialize_element(&NodeName::least())?;
        row.serialize_element(details)?;
    }
    row.serialize_element(node)?;
    row.serialize_element(rest)?;
    row.end()
}

/// Decodes a row into its node, its details and the rest.
pub(crate) fn deserialize<'de, D, Details, Rest>(
    deserializer: D,
) -> Result<(NodeName, Details, Rest), D::Error>
where
    D: Deserializer<'de>,
    Details: Deserialize<'de> + Default,
    Rest: Deserialize<'de>,
{
    deserializer.deserialize_tuple(4, RowVisitor(PhantomData))
}

struct RowVisitor<Details, Rest>(PhantomData<(Details, Rest)>);

impl<'de, Details, Rest> Visitor<'de> for RowVisitor<Details, Rest>
where
    Details: Deserialize<'de> + Default,
    Rest: Deserialize<'de>,
{
    type Value = (NodeName, Details, Rest);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a row that begins with a node's name")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut row: A) -> Result<Self::Value, A::Error> {
        let mut node: NodeName = next(&mut row)?;
        let mut details = Details::default();
        if node == NodeName::least() {
            details = next(&mut row)?;
            node = next(&mut row)?;
        }
        Ok((node, details, next(&mut row)?))
    }
}

fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(row: &mut A) -> Result<T, A::Error> {
    row.next_element()?.ok_or_else(|| A::Error::custom("the row ends early"))
}

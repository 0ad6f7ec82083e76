//! The objects that users write, and their readers for JSON and HCL.
//!
//! Dialects, the agent, the mirror and the command line share these types. The crate has no I/O, and is no
//! part of the promise to programs.
//!
//! ```text
//! text ────────────────► hcl ──► syntax::Node ──► Reader ──► a type of this crate ──► the core's types
//!   └────────────► serde_json ───────┘              └──────► Ignored, or an Error
//! ```
//!
//! # Declaring a type
//! A type declares its fields once, as a structure that derives `Deserialize`, with Consul's spelling of the
//! names. Every [`Reader`] follows from that: serde passes it the names, and asks it for a structure, a map,
//! a list or a plain value.
//!
//! ```
//! use std::collections::BTreeMap;
//!
//! use serde::Deserialize;
//! use spine_model::{Reader, duration::GoDuration, syntax};
//!
//! #[derive(Debug, Default, Deserialize)]
//! #[serde(default, rename_all = "PascalCase")]
//! struct Probe {
//!     #[serde(rename = "URL")]
//!     url: String,
//!     max_wait: GoDuration,
//!     meta: BTreeMap<String, String>,
//! }
//!
//! let body = br#"{"url": "http://a/", "MaxWiat": "5s", "Meta": {"My_Key": "b"}}"#;
//! let error = Reader::REQUEST.read_json::<Probe>(body).unwrap_err();
//! assert_eq!(error.to_string(), r#"unknown field "MaxWiat" (did you mean MaxWait?)"#);
//!
//! // What another release has written may have unknown fields.
//! let (probe, ignored) = Reader::LENIENT.read_json::<Probe>(body)?;
//! assert_eq!(probe.meta["My_Key"], "b");
//! assert_eq!(ignored.to_string(), "MaxWiat");
//!
//! // A file may hold secrets in any place, so its errors leave the values out.
//! let file = syntax::parse_any("url = \"http://a/\"\nmax_wait = \"s3cret\"").unwrap();
//! let (probe, errors) = Reader::FILE.read_all::<Probe>(&file);
//! assert_eq!(probe.unwrap().0.url, "http://a/");
//! assert_eq!(errors[0].in_file(), r#"line 2: max_wait: time: invalid duration "...""#);
//! # Ok::<(), spine_model::Error>(())
//! ```
//!
//! | declared as | read as |
//! |---|---|
//! | a structure | names match without case and underscores; `null` is a missing field |
//! | a map, or `serde_json::Value` | the author's own keys, unchanged |
//! | [`OneOrMany`] | a list, or its only element |
//! | [`Unread`] | anything: a field of responses, which clients send back |
//! | [`NoEffect`] | anything, and reported: a field of Consul that Spine has no use for |
//!
//! Every structure also accepts `CreateIndex`, `ModifyIndex` and `Hash`, which the cluster assigns, and the
//! `Namespace` or `Partition` `default`.
//!
//! Rules for a declaration:
//! - The body of a request declares every field that Consul's newest release accepts there.
//! - No `flatten`, `untagged` or `tag`. With them serde hides the names from the reader.
//! - The message of a hand-written `Deserialize` may quote the value only at its end, as `{:?}`.

pub mod applied;
pub mod catalog;
pub mod config_entry;
pub mod duration;
mod error;
pub mod filter;
pub mod hcl;
mod ignored;
pub mod limits;
pub mod moment;
pub mod names;
pub mod objects;
mod reader;
pub mod rules;
pub mod syntax;
pub mod wire;

pub use self::{
    error::{Error, ErrorKind, FieldPath, Segment},
    ignored::Ignored,
    reader::{NoEffect, OneOrMany, Reader, Unread, says_nothing, with_any_fields},
};

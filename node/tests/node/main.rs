//! Tests of the program `spine`: its commands, and servers as processes.

mod cli;
mod operate;
mod plain_text;
mod process;
mod sealing;
mod support;
mod validate;

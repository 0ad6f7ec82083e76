//! Lexer of HCL 1, the language of Consul's policies and definition files. Each of the two has its own
//! grammar.
//!
//! It also reads the colons and escape sequences of JSON, because a policy may be written in either language.

use std::fmt;

const INVALID_ESCAPE: &str = concat!(
    "invalid escape sequence: allowed are ",
    r#"\" \\ \/ \a \b \f \n \r \t \v, \uXXXX, \UXXXXXXXX, and UTF-8 as \xXX or \OOO"#
);

/// Token of HCL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Token {
    /// Unquoted word that begins with a letter or `_`.
    Word(String),
    /// Unquoted word that begins like a number. It may not be a valid one.
    Number(String),
    /// Content of a quoted text or a heredoc.
    Text(String),
    /// Any other character, such as `{` or `=`.
    Sign(char),
    /// End of the input.
    End,
}

/// Formats the token for messages about policies. A token of a definition file may be a secret.
impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Word(word) | Self::Number(word) => f.write_str(word),
            Self::Text(text) => write!(f, "{text:?}"),
            Self::Sign(sign) => write!(f, "{sign:?}"),
            Self::End => f.write_str("the end"),
        }
    }
}

/// Error in the input, for its author. It quotes nothing, because any part of a wrong file may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {text}")]
pub struct SyntaxError {
    /// Number of the line, from 1.
    pub line: usize,
    /// Description of the error.
    pub text: &'static str,
}

/// Splits a text into tokens and counts its lines.
pub struct Lexer<'a> {
    rest: &'a str,
    line: usize,
    has_interpolations: bool,
}

impl<'a> Lexer<'a> {
    /// Creates a lexer that keeps `${…}` in a quoted text as it is written, with its quotes and backslashes.
    pub fn new(text: &'a str) -> Self {
        Self { rest: text.strip_prefix('\u{feff}').unwrap_or(text), line: 1, has_interpolations: true }
    }

    /// Creates a lexer for which `${` is ordinary text, as in JSON.
    pub fn without_interpolations(text: &'a str) -> Self {
        Self { has_interpolations: false, ..Self::new(text) }
    }

    /// Reads the next token.
    pub fn read(&mut self) -> Result<Token, SyntaxError> {
        self.skip_blanks()?;
        let is_word = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | '+');
        Ok(match self.rest.chars().next() {
            None => Token::End,
            Some('"') => Token::Text(self.quoted()?),
            Some('<') if self.take("<<") => Token::Text(self.heredoc()?),
            Some(c) if c.is_alphabetic() || c == '_' => Token::Word(self.take_while(is_word).into()),
            Some(c) if is_word(c) => Token::Number(self.take_while(is_word).into()),
            Some(sign) => {
                self.advance(sign.len_utf8());
                Token::Sign(sign)
            }
        })
    }

    /// Number of the line on which the last token ends, from 1.
    pub fn line(&self) -> usize {
        self.line
    }

    /// Creates an error about the last token.
    pub fn error(&self, text: &'static str) -> SyntaxError {
        SyntaxError { line: self.line, text }
    }

    /// Skips white space and comments.
    fn skip_blanks(&mut self) -> Result<(), SyntaxError> {
        loop {
            self.take_while(char::is_whitespace);
            if self.take("#") || self.take("//") {
                self.rest_of_line();
            } else if self.take("/*") {
                let end = self.rest.find("*/").ok_or(self.error("this comment isn't closed"))?;
                self.advance(end + 2);
            } else if self.take("/") {
                return Err(self.error("unexpected '/': comments begin with #, // or /*"));
            } else {
                return Ok(());
            }
        }
    }

    fn quoted(&mut self) -> Result<String, SyntaxError> {
        self.advance(1);
        // An escape sequence may be one byte of a character.
        let mut bytes = Vec::new();
        loop {
            bytes.extend(self.take_while(|c| !matches!(c, '"' | '\\' | '$' | '\n')).bytes());
            if self.take("\"") {
                return String::from_utf8(bytes).map_err(|_| self.error(INVALID_ESCAPE));
            } else if self.take("\\") {
                let invalid = self.error(INVALID_ESCAPE);
                self.escape(&mut bytes).ok_or(invalid)?;
            } else if self.has_interpolations && self.rest.starts_with("${") {
                bytes.extend(self.interpolation()?.replace("\r\n", "\n").bytes());
            } else if self.take("$") {
                bytes.push(b'$');
            } else {
                return Err(self.error("a quote isn't closed"));
            }
        }
    }

    /// Reads from `${` to the matching brace.
    fn interpolation(&mut self) -> Result<&'a str, SyntaxError> {
        let mut depth = 0_usize;
        for (at, brace) in self.rest.match_indices(['{', '}']) {
            depth = if brace == "{" { depth + 1 } else { depth - 1 };
            if depth == 0 {
                return Ok(self.advance(at + 1));
            }
        }
        Err(self.error("a '${' in a text isn't closed"))
    }

    /// Reads an escape sequence after its backslash, and appends its value.
    fn escape(&mut self, bytes: &mut Vec<u8>) -> Option<()> {
        if self.rest.starts_with(|c: char| c.is_ascii_digit()) {
            bytes.push(self.digits(3, 8)?.try_into().ok()?);
            return Some(());
        }
        let letter = self.rest.chars().next()?;
        self.advance(letter.len_utf8());
        let escaped = match letter {
            '"' | '\\' | '/' => letter,
            'a' => '\u{7}',
            'b' => '\u{8}',
            'f' => '\u{c}',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\u{b}',
            'u' => self.code_point(4)?,
            'U' => self.code_point(8)?,
            'x' => {
                bytes.push(self.digits(2, 16)?.try_into().ok()?);
                return Some(());
            }
            _ => return None,
        };
        bytes.extend(escaped.encode_utf8(&mut [0; 4]).bytes());
        Some(())
    }

    /// Reads a character as hexadecimal number. JSON writes characters above `\uFFFF` as two numbers.
    fn code_point(&mut self, digits: usize) -> Option<char> {
        let number = self.digits(digits, 16)?;
        if !(0xd800..0xdc00).contains(&number) || !self.take("\\u") {
            return char::from_u32(number);
        }
        let low = self.digits(4, 16).filter(|low| (0xdc00..0xe000).contains(low))?;
        char::from_u32(0x1_0000 + ((number - 0xd800) << 10) + (low - 0xdc00))
    }

    fn digits(&mut self, count: usize, radix: u32) -> Option<u32> {
        let mut digits = self.rest.get(..count)?.chars();
        let number = digits.try_fold(0, |number, digit| Some(number * radix + digit.to_digit(radix)?))?;
        self.advance(count);
        Some(number)
    }

    /// Reads a heredoc after its `<<`: a marker, the lines, and the marker again.
    ///
    /// `<<-` removes the indentation of the closing marker from the lines, but only if all of them have it.
    fn heredoc(&mut self) -> Result<String, SyntaxError> {
        let unclosed = self.error("the text that begins here has no end");
        let is_indented = self.take("-");
        let marker = self.rest_of_line().trim();
        let mut lines = Vec::new();
        while !marker.is_empty() && self.take("\n") {
            let line = self.rest_of_line();
            let Some(indent) = line.trim_end().strip_suffix(marker).filter(|start| start.trim().is_empty())
            else {
                lines.push(line);
                continue;
            };
            if is_indented {
                let stripped: Option<_> = lines.iter().map(|line| line.strip_prefix(indent)).collect();
                lines = stripped.unwrap_or(lines);
            }
            lines.push(if is_indented { "" } else { indent });
            return Ok(lines.join("\n"));
        }
        Err(unclosed)
    }

    /// Reads up to the next line feed. The result has no carriage return at its end.
    fn rest_of_line(&mut self) -> &'a str {
        let line = self.take_while(|c| c != '\n');
        line.strip_suffix('\r').unwrap_or(line)
    }

    /// Reads `prefix` if it comes next.
    fn take(&mut self, prefix: &str) -> bool {
        let is_next = self.rest.starts_with(prefix);
        if is_next {
            self.advance(prefix.len());
        }
        is_next
    }

    fn take_while(&mut self, is_taken: impl Fn(char) -> bool) -> &'a str {
        self.advance(self.rest.find(|c| !is_taken(c)).unwrap_or(self.rest.len()))
    }

    fn advance(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        self.line += taken.matches('\n').count();
        taken
    }
}

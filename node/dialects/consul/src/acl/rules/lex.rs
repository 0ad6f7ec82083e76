//! Tokens of access rules.

use std::{fmt, iter::Peekable, str::Chars};

use super::RulesError;

/// Token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// Unquoted word.
    Word(String),
    /// Quoted text.
    Text(String),
    /// One of `{`, `}`, `[`, `]`, `=`, `:` and `,`.
    Sign(char),
    /// End of the rules.
    End,
}

/// Formats the token as its author wrote it, for messages.
impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Word(word) => f.write_str(word),
            Self::Text(text) => write!(f, "{text:?}"),
            Self::Sign(sign) => write!(f, "'{sign}'"),
            Self::End => f.write_str("the end"),
        }
    }
}

/// Splits a text into tokens and counts its lines.
pub(super) struct Lexer<'a> {
    chars: Peekable<Chars<'a>>,
    /// Number of the current line, from 1.
    pub(super) line: usize,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { chars: text.chars().peekable(), line: 1 }
    }

    /// Reads the next token. No token spans several lines, so it is on the line that is then the current one.
    pub(super) fn read(&mut self) -> Result<Token, RulesError> {
        self.skip_blanks()?;
        match self.chars.next() {
            None => Ok(Token::End),
            Some(sign @ ('{' | '}' | '[' | ']' | '=' | ':' | ',')) => Ok(Token::Sign(sign)),
            Some('"') => self.text(),
            Some(first) if first.is_alphabetic() || first == '_' => Ok(self.word(first)),
            Some(other) => Err(self.error(format!("unexpected {other:?}"))),
        }
    }

    pub(super) fn error(&self, text: String) -> RulesError {
        RulesError { line: self.line, text }
    }

    /// Skips white space and comments.
    fn skip_blanks(&mut self) -> Result<(), RulesError> {
        while let Some(blank) = self.chars.next_if(|c| c.is_whitespace() || matches!(c, '#' | '/')) {
            match blank {
                '\n' => self.line += 1,
                '#' => self.skip_line(),
                '/' => match self.chars.next() {
                    Some('/') => self.skip_line(),
                    Some('*') => self.skip_block()?,
                    _ => return Err(self.error("unexpected '/': comments begin with #, // or /*".into())),
                },
                _ => {}
            }
        }
        Ok(())
    }

    fn skip_line(&mut self) {
        while self.chars.next_if(|c| *c != '\n').is_some() {}
    }

    fn skip_block(&mut self) -> Result<(), RulesError> {
        let begin = self.error("this comment isn't closed".into());
        while let Some(c) = self.chars.next() {
            match c {
                '*' if self.chars.next_if_eq(&'/').is_some() => return Ok(()),
                '\n' => self.line += 1,
                _ => {}
            }
        }
        Err(begin)
    }

    fn word(&mut self, first: char) -> Token {
        let mut word = String::from(first);
        while let Some(c) = self.chars.next_if(|c| c.is_alphanumeric() || matches!(c, '_' | '-' | '.')) {
            word.push(c);
        }
        Token::Word(word)
    }

    /// Reads up to the closing quote.
    fn text(&mut self) -> Result<Token, RulesError> {
        let mut text = String::new();
        loop {
            match self.chars.next() {
                Some('"') => return Ok(Token::Text(text)),
                Some('\\') => text.push(self.escape()?),
                None | Some('\n') => return Err(self.error("a quote isn't closed".into())),
                Some(c) => text.push(c),
            }
        }
    }

    fn escape(&mut self) -> Result<char, RulesError> {
        let escaped = match self.chars.next() {
            Some(c @ ('"' | '\\' | '/')) => Some(c),
            Some('b') => Some('\u{8}'),
            Some('f') => Some('\u{c}'),
            Some('n') => Some('\n'),
            Some('r') => Some('\r'),
            Some('t') => Some('\t'),
            Some('u') => self.code_point(4),
            Some('U') => self.code_point(8),
            _ => None,
        };
        escaped.ok_or_else(|| {
            let allowed = r#"allowed are \" \\ \/ \b \f \n \r \t, \uXXXX and \UXXXXXXXX"#;
            self.error(format!("invalid escape sequence: {allowed}"))
        })
    }

    /// Reads a character as hexadecimal number. JSON writes characters above `\uFFFF` as two numbers.
    fn code_point(&mut self, digits: usize) -> Option<char> {
        let number = self.hexadecimal(digits)?;
        if !(0xd800..0xdc00).contains(&number) {
            return char::from_u32(number);
        }
        let is_pair = self.chars.next() == Some('\\') && self.chars.next() == Some('u');
        let low = self.hexadecimal(4).filter(|low| is_pair && (0xdc00..0xe000).contains(low))?;
        char::from_u32(0x1_0000 + ((number - 0xd800) << 10) + (low - 0xdc00))
    }

    fn hexadecimal(&mut self, digits: usize) -> Option<u32> {
        (0..digits).try_fold(0_u32, |number, _| {
            let digit = self.chars.next()?.to_digit(16)?;
            Some(number << 4 | digit)
        })
    }
}

//! Integration tests of the checkers. They are one program, because each further one would have to be linked
//! after every change.

mod history;
mod holders;
mod linearizable;

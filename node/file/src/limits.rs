//! Size limits by kind of file, in bytes. A test reaches each of them.

/// A credential, a private key, an invitation, a context, or a few facts of the kernel.
pub const SMALL_FILE_BYTES_MAX: u64 = 1 << 20;
/// A file that may list many things: settings, certificates, revocations, or the items of `spine apply`.
pub const DOCUMENT_BYTES_MAX: u64 = 16 << 20;
/// A file in which a server or an agent has saved what it held in memory. It lies far above what they hold,
/// because they must never refuse their own file.
pub const SAVED_FILE_BYTES_MAX: u64 = 1 << 30;

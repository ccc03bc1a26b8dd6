//! Positional reads and writes under their Unix names on every platform, for tests that corrupt a file.

#[cfg(unix)]
pub(crate) use std::os::unix::fs::FileExt;

#[cfg(windows)]
pub(crate) trait FileExt {
    fn write_all_at(&self, bytes: &[u8], pos: u64) -> std::io::Result<()>;
    fn read_exact_at(&self, buffer: &mut [u8], pos: u64) -> std::io::Result<()>;
}

#[cfg(windows)]
impl FileExt for std::fs::File {
    fn write_all_at(&self, bytes: &[u8], pos: u64) -> std::io::Result<()> {
        let written = std::os::windows::fs::FileExt::seek_write(self, bytes, pos)?;
        if written == bytes.len() { Ok(()) } else { Err(std::io::ErrorKind::WriteZero.into()) }
    }

    fn read_exact_at(&self, buffer: &mut [u8], pos: u64) -> std::io::Result<()> {
        let read = std::os::windows::fs::FileExt::seek_read(self, buffer, pos)?;
        if read == buffer.len() { Ok(()) } else { Err(std::io::ErrorKind::UnexpectedEof.into()) }
    }
}

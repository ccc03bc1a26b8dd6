//! Loops that retry short and interrupted reads and writes.

use std::io;

/// Maximum number of consecutive retries after `EAGAIN`. Local file systems never return it, and one that always does
/// must not hang the caller.
const EAGAIN_RETRIES_MAX: usize = 16;

/// Fills `buffer` from position `pos`, calling `read` as often as needed. Returns the number of bytes read, which is
/// short only at the end of the file.
pub(in crate::sys) fn read_full(
    buffer: &mut [u8],
    pos: u64,
    mut read: impl FnMut(&mut [u8], u64) -> io::Result<usize>,
) -> io::Result<usize> {
    let (mut filled, mut retries) = (0, 0);
    while let Some(rest) = buffer.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        match read(rest, pos + filled as u64) {
            Ok(0) => break,
            Ok(count) => (filled, retries) = (filled + count, 0),
            Err(error) => check_retryable(error, &mut retries)?,
        }
    }
    Ok(filled)
}

/// Writes all of `bytes` at `pos`, calling `write` as often as needed. On error, any part of them may have been
/// written.
pub(in crate::sys) fn write_full(
    bytes: &[u8],
    pos: u64,
    mut write: impl FnMut(&[u8], u64) -> io::Result<usize>,
) -> io::Result<()> {
    let (mut written, mut retries) = (0, 0);
    while let Some(rest) = bytes.get(written..).filter(|rest| !rest.is_empty()) {
        match write(rest, pos + written as u64) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()), // retrying would loop forever
            Ok(count) => (written, retries) = (written + count, 0),
            Err(error) => check_retryable(error, &mut retries)?,
        }
    }
    Ok(())
}

/// Returns `Ok` if the I/O call should be retried after `error`: always after `EINTR`, and a limited number of times
/// after `EAGAIN`.
pub(in crate::sys) fn check_retryable(error: io::Error, retries: &mut usize) -> io::Result<()> {
    match error.kind() {
        io::ErrorKind::Interrupted => Ok(()),
        io::ErrorKind::WouldBlock if *retries < EAGAIN_RETRIES_MAX => {
            *retries += 1;
            Ok(())
        }
        _ => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EINTR: io::ErrorKind = io::ErrorKind::Interrupted;
    const EIO: io::ErrorKind = io::ErrorKind::Other;
    const EAGAIN: io::ErrorKind = io::ErrorKind::WouldBlock;

    /// Returns a fake I/O call that replays `script`. Each entry is a maximum byte count or an error.
    fn scripted(script: &[Result<usize, io::ErrorKind>]) -> impl FnMut(usize) -> io::Result<usize> {
        let mut results = script.iter().copied();
        move |len| match results.next().expect("the script should have a result for every call") {
            Ok(count) => Ok(count.min(len)),
            Err(kind) => Err(kind.into()),
        }
    }

    /// Writes ten bytes at position 100 through the scripted call. Returns the result and the bytes written.
    fn write_ten(script: &[Result<usize, io::ErrorKind>]) -> (io::Result<()>, Vec<u8>) {
        let (mut next_result, mut file) = (scripted(script), Vec::new());
        let outcome = write_full(b"0123456789", 100, |rest, pos| {
            assert_eq!(pos, 100 + file.len() as u64, "each write should continue where the previous one ended");
            let count = next_result(rest.len())?;
            file.extend_from_slice(&rest[..count]);
            Ok(count)
        });
        (outcome, file)
    }

    /// Reads ten bytes at position 100 through the scripted call. Returns the result and the buffer.
    fn read_ten(script: &[Result<usize, io::ErrorKind>]) -> (io::Result<usize>, Vec<u8>) {
        let (mut next_result, mut buffer, mut next) = (scripted(script), vec![b'-'; 10], 0);
        let outcome = read_full(&mut buffer, 100, |rest, pos| {
            assert_eq!(pos, 100 + next as u64, "each read should continue where the previous one ended");
            let count = next_result(rest.len())?;
            rest[..count].copy_from_slice(&b"0123456789"[next..next + count]);
            next += count;
            Ok(count)
        });
        (outcome, buffer)
    }

    #[test]
    fn short_writes_are_resumed() {
        for script in [
            &[Ok(10)][..],
            &[Ok(1), Ok(8), Ok(1)],
            &[Err(EINTR), Ok(3), Err(EINTR), Err(EINTR), Ok(7)],
            &[Err(EAGAIN), Ok(9), Err(EAGAIN), Ok(1)],
        ] {
            let (outcome, file) = write_ten(script);
            outcome.unwrap();
            assert_eq!(file, b"0123456789", "{script:?}");
        }
        write_full(b"", 0, |_, _| panic!("nothing to write")).unwrap();
    }

    #[test]
    fn failed_or_zero_length_write_returns_an_error() {
        let (outcome, file) = write_ten(&[Ok(4), Err(EIO)]);
        assert_eq!((outcome.unwrap_err().kind(), &file[..]), (EIO, &b"0123"[..]));
        let (outcome, file) = write_ten(&[Ok(4), Ok(0)]);
        assert_eq!((outcome.unwrap_err().kind(), file.len()), (io::ErrorKind::WriteZero, 4));
    }

    #[test]
    fn transient_io_errors_are_retried() {
        let mut script = vec![Err(EINTR); 1000];
        script.push(Ok(10));
        write_ten(&script).0.unwrap();
        assert_eq!(read_ten(&script).0.unwrap(), 10);

        let enough =
            [&[Err(EAGAIN); EAGAIN_RETRIES_MAX][..], &[Ok(5)], &[Err(EAGAIN); EAGAIN_RETRIES_MAX], &[Ok(5)]].concat();
        write_ten(&enough).0.unwrap();
        assert_eq!(read_ten(&enough).0.unwrap(), 10);

        let too_often = [Err(EAGAIN); EAGAIN_RETRIES_MAX + 1];
        assert_eq!(write_ten(&too_often).0.unwrap_err().kind(), EAGAIN);
        assert_eq!(read_ten(&too_often).0.unwrap_err().kind(), EAGAIN);
    }

    #[test]
    fn short_reads_are_resumed_until_end_of_file() {
        for (script, expected) in [
            (&[Ok(10)][..], 10),
            (&[Ok(3), Err(EINTR), Ok(3), Err(EAGAIN), Ok(4)], 10),
            (&[Ok(3), Ok(4), Ok(0)], 7),
            (&[Ok(0)], 0),
        ] {
            let (outcome, buffer) = read_ten(script);
            assert_eq!(outcome.unwrap(), expected, "{script:?}");
            assert_eq!(buffer[..expected], b"0123456789"[..expected]);
            assert!(buffer[expected..].iter().all(|byte| *byte == b'-'));
        }
        let (outcome, _) = read_ten(&[Ok(3), Err(EIO)]);
        assert_eq!(outcome.unwrap_err().kind(), EIO);
    }
}

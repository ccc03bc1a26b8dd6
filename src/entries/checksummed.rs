//! The small text files whose last line has the CRC-32 of all bytes before it.

/// A dialect of checksummed text. Released files fix how each is written, and what may follow its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChecksummedText {
    /// Lines of `key value`, like Kafka's checkpoints.
    Checkpoint,
    /// Lines of `key=value`. Any white space may follow the checksum.
    Properties,
    /// Like `Properties`, but exactly one line break follows, and the checksum may have capital letters.
    TopicFile,
    /// Like `Properties`, but the file is overwritten in place, so the end of a longer version may follow.
    Overwritten,
}

impl ChecksummedText {
    /// Returns `body`, which ends with a line break, followed by its checksum line.
    pub(crate) fn encode(self, body: &str) -> String {
        format!("{body}crc32{}{}\n", self.separator(), checksum(body))
    }

    /// Verifies the checksum line of `text`, and returns the lines before it.
    pub(crate) fn decode(self, text: &str) -> Result<&str, &'static str> {
        let key = format!("crc32{}", self.separator());
        let parts = if self == Self::Overwritten { text.split_once(&key) } else { text.rsplit_once(&key) };
        let (body, rest) = parts.ok_or("the checksum is missing")?;
        let is_intact = match self {
            Self::Checkpoint => rest == checksum(body) + "\n",
            Self::Properties => rest.trim_end() == checksum(body),
            Self::TopicFile => rest.eq_ignore_ascii_case(&(checksum(body) + "\n")),
            Self::Overwritten => rest.starts_with(&checksum(body)),
        };
        if is_intact { Ok(body) } else { Err("the checksum does not match") }
    }

    /// Returns the value in the first line of `body` that has this key.
    pub(crate) fn value<'a>(self, body: &'a str, key: &str) -> Option<&'a str> {
        body.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(self.separator()))
    }

    fn separator(self) -> char {
        if self == Self::Checkpoint { ' ' } else { '=' }
    }
}

fn checksum(body: &str) -> String {
    format!("{:08x}", crc32fast::hash(body.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::ChecksummedText::*;

    #[test]
    fn dialects_keep_their_bytes_and_their_tolerance() {
        for (dialect, text, accepts_space, accepts_old_end) in [
            (Checkpoint, "123456789crc32 cbf43926\n", false, false),
            (Properties, "123456789crc32=cbf43926\n", true, false),
            (TopicFile, "123456789crc32=cbf43926\n", false, false),
            (Overwritten, "123456789crc32=cbf43926\n", true, true),
        ] {
            assert_eq!(dialect.encode("123456789"), text);
            assert_eq!(dialect.decode(text), Ok("123456789"));
            assert_eq!(dialect.decode(&format!("{text} ")).is_ok(), accepts_space);
            assert_eq!(dialect.decode(&format!("{text}{text}")).is_ok(), accepts_old_end);
            for len in 0..text.len() - 1 {
                assert!(dialect.decode(&text[..len]).is_err());
                assert!(dialect.decode(&format!("{}~{}", &text[..len], &text[len + 1..])).is_err());
            }
        }
    }
}

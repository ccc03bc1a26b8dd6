//! Zero-filling of buffers that is also fast in debug builds.

static ZEROS: [u8; 4096] = [0; 4096];

/// Like `bytes.resize(len, 0)`, but fast in debug builds too, where `resize` writes byte by byte.
pub(crate) fn resize_with_zeros(bytes: &mut Vec<u8>, len: usize) {
    if !cfg!(debug_assertions) {
        return bytes.resize(len, 0);
    }
    bytes.truncate(len);
    bytes.reserve(len - bytes.len());
    while bytes.len() < len {
        bytes.extend_from_slice(&ZEROS[..ZEROS.len().min(len - bytes.len())]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resize_with_zeros_matches_vec_resize() {
        for (from, to) in [(0, 0), (5, 0), (5, 3), (5, 5), (5, 6), (0, 4096), (5, 4102), (5000, 20_000)] {
            let (mut ours, mut theirs) = (vec![7; from], vec![7; from]);
            resize_with_zeros(&mut ours, to);
            theirs.resize(to, 0);
            assert_eq!(ours, theirs, "{from} to {to}");
        }
    }
}

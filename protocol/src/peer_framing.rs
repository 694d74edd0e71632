//! The frames on a connection between nodes: length, CRC32, payload. `peer` defines the payloads.
//!
//! A large frame may be sent in pieces, with whole frames in between.
//!
//! Invariant: no memory is reserved for a payload before its length was compared with the limit.

use bytes::{Bytes, BytesMut};

use crate::wire::Wire;

/// Size of the header in front of each payload. It contains the length and the CRC32 of the
/// payload.
pub const HEADER_BYTES: usize = 8;
/// Two bits of the length in the header. The first says that the payload is a piece of a large
/// frame, the second that more pieces follow.
const PIECE_FLAG: u32 = 1 << 31;
const MORE_FLAG: u32 = 1 << 30;

/// Encodes a frame and appends it to `out`.
pub fn put_frame(value: &impl Wire, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    value.put(out);
    let length = u32::try_from(out.len() - start - HEADER_BYTES).expect("frames are far below 4 GiB");
    let crc = crc32fast::hash(&out[start + HEADER_BYTES..]);
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    out[start + 4..start + HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
}

/// Appends a piece of a large frame to `out`. `has_next` is true if more pieces follow.
pub fn put_piece(piece: &[u8], has_next: bool, out: &mut Vec<u8>) {
    let length = u32::try_from(piece.len()).expect("a piece is short");
    let flags = if has_next { PIECE_FLAG | MORE_FLAG } else { PIECE_FLAG };
    out.extend_from_slice(&(length | flags).to_le_bytes());
    out.extend_from_slice(&crc32fast::hash(piece).to_le_bytes());
    out.extend_from_slice(piece);
}

/// Reads the length and the CRC32 of a payload from its header. Returns an error if the payload is
/// longer than `max`.
pub fn read_header(header: [u8; HEADER_BYTES], max: usize) -> Result<(usize, u32), &'static str> {
    let [l0, l1, l2, l3, c0, c1, c2, c3] = header;
    let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
    if length > max {
        return Err("a frame is over the limit");
    }
    Ok((length, u32::from_le_bytes([c0, c1, c2, c3])))
}

/// Returns the payload if it has this CRC32.
pub fn check(payload: Bytes, crc: u32) -> Result<Bytes, &'static str> {
    if crc32fast::hash(&payload) == crc { Ok(payload) } else { Err("a frame has a wrong checksum") }
}

/// Divides the bytes of a connection into frames.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    /// The pieces of a large frame that have arrived so far. They are joined when the frame is
    /// complete. Then its memory has exactly the right size, which matters because log entries
    /// refer to it.
    pieces: Vec<Bytes>,
    /// The length of all pieces together, in bytes.
    pieces_bytes: usize,
}

impl FrameDecoder {
    /// Returns the length of the pieces of a large frame that have arrived so far.
    #[must_use]
    pub fn pieces_bytes(&self) -> usize {
        self.pieces_bytes
    }

    /// Removes the next frame from `buffer` and returns its payload, or `None` if it is incomplete.
    pub fn next(&mut self, buffer: &mut BytesMut, max: usize) -> Result<Option<Bytes>, &'static str> {
        loop {
            let Some(&(mut header)) = buffer.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
            let [l0, l1, l2, l3, ..] = header;
            let flags = u32::from_le_bytes([l0, l1, l2, l3]) & (PIECE_FLAG | MORE_FLAG);
            header[3] &= 0x3f;
            let (length, crc) = read_header(header, max - self.pieces_bytes.min(max))?;
            if buffer.len() < HEADER_BYTES + length {
                return Ok(None);
            }
            let payload = buffer.split_to(HEADER_BYTES + length).split_off(HEADER_BYTES).freeze();
            let payload = check(payload, crc)?;
            if flags & PIECE_FLAG == 0 {
                return Ok(Some(payload));
            }
            self.pieces_bytes += payload.len();
            self.pieces.push(payload);
            if flags & MORE_FLAG == 0 {
                self.pieces_bytes = 0;
                return Ok(Some(std::mem::take(&mut self.pieces).concat().into()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_must_be_complete_short_enough_and_undamaged() {
        let mut out = Vec::new();
        put_frame(&7u64, &mut out);
        put_frame(&8u64, &mut out);
        let next = |buffer: &mut BytesMut, max| FrameDecoder::default().next(buffer, max);
        let mut two = BytesMut::from(&out[..out.len() - 1]);
        assert_eq!(next(&mut two, 100), Ok(Some(Bytes::copy_from_slice(&7u64.to_le_bytes()))));
        assert_eq!(next(&mut two, 100), Ok(None), "the second frame is incomplete");
        assert!(next(&mut out[..].into(), 7).is_err(), "the frame is too long");
        out[9] ^= 1;
        assert!(next(&mut out[..].into(), 100).is_err(), "the payload is damaged");
    }

    #[test]
    fn pieces_are_limited_together() {
        let mut out = Vec::new();
        (0..3).for_each(|_| put_piece(&[0; 50], true, &mut out));
        assert!(FrameDecoder::default().next(&mut out[..].into(), 120).is_err());
    }
}

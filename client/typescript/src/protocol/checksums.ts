// The checksum of frames, and the hash that selects a shard.

import * as zlib from "node:zlib";

// Node.js has it from 20.15 on. For few bytes, the call costs more than the loop below.
const nativeCrc32 = (zlib as Partial<typeof zlib>).crc32;
const NATIVE_FROM_BYTES = 128;

const TABLE = Int32Array.from({ length: 256 }, (_, byte) => {
  let crc = byte;
  for (let bit = 0; bit < 8; bit++) crc = crc & 1 ? (crc >>> 1) ^ 0xedb88320 : crc >>> 1;
  return crc;
});

/** CRC-32 as in zlib. */
export function crc32(bytes: Buffer, start: number, end: number): number {
  if (nativeCrc32 && end - start >= NATIVE_FROM_BYTES) return nativeCrc32(bytes.subarray(start, end));
  let crc = -1;
  for (let at = start; at < end; at++) crc = TABLE[(crc ^ bytes[at]!) & 0xff]! ^ (crc >>> 8);
  return ~crc >>> 0;
}

/** CRC-16/XMODEM, as in Redis Cluster. */
export function crc16(bytes: Uint8Array): number {
  let crc = 0;
  for (const byte of bytes) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit++) crc = (crc & 0x8000 ? (crc << 1) ^ 0x1021 : crc << 1) & 0xffff;
  }
  return crc;
}

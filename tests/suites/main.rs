//! The first tests, which need nothing but the debug build: the functional test on three real
//! nodes, the transcripts, the decoders, and the rules of the source text.

mod command_lists;
mod decoder_fuzzing;
mod doc_links;
mod error_causes;
mod functional;
mod protocol_test_vectors;
mod replies;
mod tidy;

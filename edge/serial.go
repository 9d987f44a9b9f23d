package edge

import "strconv"

// Serial returns the serial number of a message: LINEAGE × 2³² + RUN + INDEX, modulo 2⁶⁴. The first argument is the
// incarnation ID of its topic or only the Lineage, and run is EntryMetadata.Run.
//
// Runs are random, so the number identifies the message on any gateway, and in every copy of its store. The messages
// that a run adds to a topic have consecutive numbers.
func Serial(incarnationID string, run, index uint64) uint64 {
	lineage, _ := strconv.ParseUint(Lineage(incarnationID), 16, 32) // a store makes hexadecimal IDs

	return lineage<<32 + run + index
}

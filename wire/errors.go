package wire

import "errors"

// Errors for invalid input. This package wraps them with details, and returns I/O errors unchanged.
var (
	// ErrTooLarge means that a size exceeds its limit. Nothing was allocated for it.
	ErrTooLarge = errors.New("too large")
	// ErrMalformed means that a frame or command is invalid. The connection should be closed.
	ErrMalformed = errors.New("malformed")
	// ErrChecksum means that an entry's CRC-32C does not match.
	ErrChecksum = errors.New("checksum mismatch")
	// ErrMetadata means that an entry's metadata cannot be parsed.
	ErrMetadata = errors.New("malformed metadata")
	// ErrCount means that a batch does not hold the number of messages that its metadata claims.
	ErrCount = errors.New("batch count mismatch")
	// ErrEncrypted means that the payload cannot be read because it is encrypted.
	ErrEncrypted = errors.New("encrypted")
	// ErrCompression means that the payload does not decompress to its declared size.
	ErrCompression = errors.New("malformed compression")
)

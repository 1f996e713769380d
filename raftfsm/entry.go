package raftfsm

import (
	"errors"
	"fmt"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
)

// MaxEntryBytes limits the size of one log entry, and so of one call to Ingest. The
// server's request limits are well below it.
const MaxEntryBytes = codec.MaxEntryBytes

// payloadError converts an error of package codec into the error that Ingest and IngestMarked
// return.
func payloadError(err error) error {
	if errors.Is(err, codec.ErrTooLarge) {
		return ErrTooLarge
	}
	return fmt.Errorf("raftfsm: %w", err)
}

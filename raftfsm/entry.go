package raftfsm

import (
	"errors"
	"fmt"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/storage"
)

// MaxEntryBytes limits the size of one log entry, and so of one call to Ingest. The
// server's request limits are well below it.
const MaxEntryBytes = codec.MaxEntryBytes

// decodeEntry is codec.Decode with errors of type *EntryError, whose Index is unset.
func decodeEntry(data []byte) (storage.Entry, error) {
	e, err := codec.Decode(data)
	if err != nil {
		return e, &EntryError{Reason: err.Error()}
	}
	return e, nil
}

// payloadError translates an error from encoding a payload for callers of Node.
func payloadError(err error) error {
	if errors.Is(err, codec.ErrTooLarge) {
		return ErrTooLarge
	}
	return fmt.Errorf("raftfsm: %w", err)
}

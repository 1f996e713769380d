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

// decodeEntry decodes a log entry. An error is an *EntryError whose Index is unset.
func decodeEntry(data []byte) (storage.Entry, error) {
	e, err := codec.Decode(data)
	if err != nil {
		return e, &EntryError{Reason: err.Error()}
	}
	return e, nil
}

// payloadError converts an error of package codec into the error that Ingest and IngestMarked
// return.
func payloadError(err error) error {
	if errors.Is(err, codec.ErrTooLarge) {
		return ErrTooLarge
	}
	return fmt.Errorf("raftfsm: %w", err)
}

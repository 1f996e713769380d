package client

import "maps"

// Stats holds the counters of a Client since New.
type Stats struct {
	// Values is the number of recorded values, excluding those that the client rejected. RawBytes
	// is their size as plain 64-bit numbers.
	Values   uint64 `json:"values,string"`
	RawBytes uint64 `json:"raw_bytes,string"`

	// Recovered is the number of values that an earlier process left in the spool.
	Recovered uint64 `json:"recovered,string"`

	// AckedValues, Sketches and Batches count the values, sketches and batches that the cluster has
	// acknowledged, including recovered ones.
	AckedValues uint64 `json:"acked_values,string"`
	Sketches    uint64 `json:"sketches,string"`
	Batches     uint64 `json:"batches,string"`

	// InDoubt is the number of values that may or may not have been ingested. It grows when the
	// cluster rejects part of a batch and the response is lost. A retry reveals how many sketches
	// were rejected, but not which. RefusedSketches includes that number, and AckedValues excludes
	// the whole batch.
	InDoubt uint64 `json:"in_doubt,string"`

	// BytesSent is the total body size of all ingest requests after compression, and Requests is
	// their number. Both include retries. HTTP headers add 268 bytes per request.
	BytesSent uint64 `json:"bytes_sent,string"`
	Requests  uint64 `json:"requests,string"`

	// SketchBytes is the encoded size of the acknowledged sketches. Like AckedValues, it excludes
	// batches whose outcome is partly unknown; see InDoubt.
	SketchBytes uint64 `json:"sketch_bytes,string"`

	// Retries is the number of failed attempts that were retried.
	Retries uint64 `json:"retries,string"`

	// Refused counts the values that the client or the cluster rejected, by reason. RefusedSketches
	// counts the sketches that the cluster rejected.
	Refused         map[string]uint64 `json:"refused,omitempty"`
	RefusedSketches uint64            `json:"refused_sketches,string"`

	// Coarsened counts the values that were moved to the start of a wider bucket to save memory. A
	// value is counted each time it is moved.
	Coarsened uint64 `json:"coarsened,string"`

	// Dropped counts the values that were discarded because of the memory limit, Options.SpoolAge
	// or Close.
	Dropped uint64 `json:"dropped,string"`

	// PendingBytes is the memory currently used by unacknowledged sketches.
	PendingBytes int64 `json:"pending_bytes,string"`
}

func (s Stats) clone() Stats {
	s.Refused = maps.Clone(s.Refused)
	return s
}

func (s *Stats) addRejected(reason string, values uint64) {
	if s.Refused == nil {
		s.Refused = make(map[string]uint64)
	}
	s.Refused[reason] += values
}

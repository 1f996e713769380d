package client

// DiscardRecorder returns a recorder that discards all values, for unit tests and for metrics that are switched off.
// It needs no client, starts no goroutine, and does not allocate for a value.
//
// Its methods, and those of its Handles, Vecs and Locals, validate nothing and return no error, even after Close.
// Its node ID is empty.
func DiscardRecorder() *Recorder { return new(Recorder) }

// discardHandle is the handle of all metrics of a DiscardRecorder. It is never modified.
var discardHandle Handle

func (r *Recorder) discards() bool { return r.sender == nil }
func (h *Handle) discards() bool   { return h.sender == nil }

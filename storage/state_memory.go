package storage

// memoryState is the state machine together with the progress of the flushes. It thus knows which applied
// changes are not in the file yet. Its owner holds DB.mu.
type memoryState struct {
	stateMachine
	frozenHead   *head // the head that a flush is writing, or nil
	flushedState state // state in the file after the last flush
}

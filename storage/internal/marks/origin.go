package marks

import "sync"

// Origin identifies the metric name of a stream, directly or by its group hash.
type Origin struct {
	Name  string // empty unless NameStream has recorded it
	Group uint32 // the group hash of the checkpoint
}

func (x *Table) originAt(number uint32) Origin {
	return Origin{x.names.shares.Name(x.names.get(number)), x.headerAt(number).nameAndStartHash}
}

// OriginOf returns the origin of a checkpoint, or the zero value for any other mark.
func (x *Table) OriginOf(key Key) Origin {
	if number, exists := x.markNumbersByKey.Find(key, x.keyAt); exists {
		return x.originAt(number)
	}
	return Origin{}
}

// EachLiveStream calls fn with the origin of each stream that LiveStreams counts. It takes the given
// lock, which guards the table, for a few marks at a time.
func (x *Table) EachLiveStream(lock sync.Locker, atMs int64, fn func(Origin)) {
	x.scanLiveStreams(lock, atMs, func(number uint32) { fn(x.originAt(number)) })
}

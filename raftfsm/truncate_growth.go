package raftfsm

// Every flush rewrites the checkpoint of each changed stream, so a flush should cover several scrapes. A full head
// and a full log both force one. For a large fleet, a member therefore adds the same number of bytes to both
// limits: the growth. It decides alone, from its own memory and disk.

const (
	// defaultHeadLimitBytes is the limit that storage uses if Options.Storage has none.
	defaultHeadLimitBytes = 64 << 20

	// headBytesPerStream is the room for a checkpoint, and for the points that storage awaits before it
	// flushes. A smaller value flushes earlier. A larger one only lets the log and a backlog grow.
	headBytesPerStream = 2 << 10

	// fixedBudgetBytes is the spare memory that the growth leaves to requests, queries and heads of the default size.
	fixedBudgetBytes = 1 << 30

	// memoryPerGrowth is the memory that a byte of growth may take: in the current head, in the frozen one,
	// and twice in the pages of a flush.
	memoryPerGrowth = 4

	// diskPerGrowth is the free space above twice the reserve that a byte of growth needs. The log file and the
	// pages of a flush take up to five bytes of it.
	diskPerGrowth = 8
)

// maxGrowth returns the growth at which three heads and the log fill the disk reserve.
func (o Options) maxGrowth() int64 {
	if o.hasExplicitLimits {
		return 0
	}
	return max(0, (o.MinFreeDisk-3*defaultHeadLimitBytes-DefaultSnapshotBytes)/4)
}

// spareDiskBytes returns the free space that the growth may use. It is negative if there is none, or if it is
// unknown. It begins at twice the reserve, because storage builds no totals below that.
func (t *truncator) spareDiskBytes() int64 {
	return t.o.freeDiskBytes(t.dir) - 2*t.o.MinFreeDisk
}

// adaptGrowth sets the growth of the head and the log.
func (t *truncator) adaptGrowth(liveStreams int, spareMemoryBytes int64) {
	needed := int64(liveStreams)*headBytesPerStream - defaultHeadLimitBytes
	byMemory := (spareMemoryBytes - fixedBudgetBytes) / memoryPerGrowth
	byDisk := t.spareDiskBytes() / diskPerGrowth
	growth := max(0, min(needed, byMemory, byDisk, t.o.maxGrowth()))

	t.growthBytes.Store(growth)
	t.db.SetHeadGrowth(growth)
}

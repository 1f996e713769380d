package codec

// Entries in hex, field by field as encode.go draws them.
const (
	pinnedTick = "01 01 00 80a0abfef962" + // version, kind, group, clock
		"00930c88"
	pinnedInit = "01 02 00 01" +
		"02 6331 07" + // cluster id, precision
		"01 0a e0a801 00" + // one tier: width, keep node, keep fleet
		"8deac0f8"
	pinnedInitFormat = "01 0f 00 01" +
		"02 6331 07 01 0a e0a801 00" + // as in pinnedInit
		"01" + // cluster format
		"73383c55"
	pinnedFormat = "01 0e 00 01" +
		"01" + // cluster format
		"aeab7379"
	pinnedRetention = "01 04 00 01" +
		"01 0a e0a801 00" + // one tier: width, keep node, keep fleet
		"ab817253"
	pinnedAcceptClock = "01 05 00 80a0abfef962" +
		"218e8ee5"
	pinnedVerify = "01 06 00 01" +
		"01000000000000000000000000000002" + // verification ID
		"5ffa3194"
	pinnedDeleteInSteps     = "01 13 00 01" + "03 6c6174 80c49fd50c 901c 02 02 6e31 05 7765622d2a" + "49984573"
	pinnedQuarantineInSteps = "01 14 00 01" + "03 6c6174 80c49fd50c 901c 02 02 6e31 05 7765622d2a 01 03 66616e 03 657665" + "46a847cd"
	pinnedRemovalStep       = "01 15 00 01" + "09 02 77 03 03 00 a702" + "516af777"

	pinnedDelete = "01 07 00 01" +
		"03 6c6174 80c49fd50c 901c" + // metric, from, length
		"02 02 6e31 05 7765622d2a" + // two patterns
		"2ed4a6d2"
	pinnedQuarantine = "01 08 00 01" +
		"03 6c6174 80c49fd50c 901c" + // metric, from, length
		"02 02 6e31 05 7765622d2a" + // two patterns
		"01 03 66616e 03 657665" + // release, reason, by
		"407e36df"
	pinnedSetClock = "01 09 00 01" +
		"d804" + // new time of the log clock
		"81b2780b"
	pinnedCoarse = "01 0b 00 01" +
		"02" + // two spans
		"03 6c6174 3c 77 b401" + // name, width, from, length
		"00 901c 00 901c" + // an empty name, which means all metrics
		"de4a841a"
	pinnedRetentionRule = "01 12 00 01" +
		"02 612a 80a305" + // pattern, maximum age
		"870978ff"

	pinnedToken = "01 0c 00 01" +
		"02 6369 05 7772697465" + // name, role
		"01 04 6c61742a 01 02 6e31" + // patterns of metrics and nodes
		"02 01" + // created, expires
		"01 0100000000000000000000000000000000000000000000000000000000000002 d804" + // one secret
		"4f76f896"
	pinnedMarked = "01 0d 00 01" +
		"02" + // two elements
		"02" + // marks: key, hash before, value
		"01000000000000000000000000000002 0123456789abcdef 01 aa" +
		"00000000000000000000000000000000 0000000000000000 00" +
		"01 03 6c6174 02 6e31 14 05 02 bbcc" + // one delta
		"00 00" + // neither marks nor deltas
		"bfc39fec"
	pinnedBatches = "01 03 00 02" +
		"01" + // one batch
		"01000000000000000000000000000010" + // producer
		"01 f6a1abfef962 0123456789abcdef" + // seq, seen, hash
		"02 02 03 b905" + // refused: two, both listed: 3, 700
		"03" + // deltas
		"03 6c6174 02 6e31 80c49fd50c 05 02 aabb" +
		"00 02 6e32 00 01 01 cc" + // same metric, same start
		"02 7570 00 13 00 00" + // same node, 10 s before
		"fc919a83"
	pinnedSums = "01 0a 00 02" +
		"02" + // two batches
		"00000000000000000000000000000000 01 00 0000000000000000 00 00 00" +
		"01000000000000000000000000000010 02 00 0000000000000001 00 00" + // producer, seq, seen, hash, refused
		"03" + // deltas
		"02 7570 02 6e31 14 01 01 dd" +
		"03 6c6174 00 00 05 02 aabb" +
		"00 02 6e32 00 01 01 cc" +
		"01" + // one sum
		"01 01 02 02 eeff" + // batch index, first delta, number of deltas, sketch
		"54f4e83c"
)

package rows

// RecordSize is the key of a record in a block, and the share of the block that it occupies.
type RecordSize struct {
	Key
	Share float64 // the shares of a block add up to 1
}

// RecordSizes lists the records of a stored block. It assumes that they compress equally well.
func RecordSizes(table string, key, value []byte) ([]RecordSize, error) {
	eb, err := parseEncodedBlock(table, key, value)
	if err != nil {
		return nil, err
	}
	var b block
	if err := eb.decodeInto(&b); err != nil {
		return nil, err
	}

	totalBytes := float64(len(b.data) + recordOverheadBytes*len(b.records))
	sizes := make([]RecordSize, len(b.records))
	for i, r := range b.records {
		sizes[i] = RecordSize{keyFromID(eb.key.Start, r.id), float64(r.sizeBytes+recordOverheadBytes) / totalBytes}
	}
	return sizes, nil
}

// PackedUntil returns the time before which all rows are in the packed table.
func (f *Fleet) PackedUntil() (int64, error) { return f.packingProgress.Start, f.err }

// OldestStart returns the start of a row in the oldest chunk, or false if the tier has no rows.
func (f *Fleet) OldestStart() (start int64, ok bool, _ error) {
	for _, t := range []*fleetTable{&f.packedRowsTable, &f.recentRowsTable} {
		r, err := t.First(firstKey, lastKey.Start)
		if r.Value != nil || err != nil {
			return r.Start + int64(r.Node)*f.bucketSeconds, err == nil, err
		}
	}
	return 0, false, nil
}

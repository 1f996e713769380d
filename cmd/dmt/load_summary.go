package main

import (
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

// printSummary prints the numbers of rows read, ingested, skipped and rejected.
func (l *loader) printSummary() error {
	st := l.stats
	if l.args.Format == "json" {
		return json.NewEncoder(l.streams.Out).Encode(loadResult{
			Rows: l.rowsRead, Values: st.Counted, Broken: l.invalidRowCount, Refused: st.Refused,
			Sketches: st.Sketches, Batches: st.Batches, BytesSent: l.sentBytes, BytesRaw: 8 * st.Counted, Known: st.Known,
		})
	}
	count := func(n uint64) string { return strconv.FormatUint(n, 10) }
	amount := count
	if l.args.Format == "table" {
		count = cli.WithThousands
		amount = func(n uint64) string { return cli.Size(int64(n)) }
	}
	t := cli.Table{Header: []string{"field", "value"}}
	t.Add("rows", count(l.rowsRead))
	t.Add("values", count(st.Counted))
	if st.Known > 0 {
		t.Add("loaded_before", count(st.Known))
	}
	t.Add("broken", count(l.invalidRowCount))
	for _, reason := range slices.Sorted(maps.Keys(st.Refused)) {
		t.Add("refused "+reason, count(st.Refused[reason]))
	}
	t.Add("sketches", count(st.Sketches))
	t.Add("batches", count(st.Batches))
	t.Add("bytes_sent", amount(l.sentBytes))
	t.Add("bytes_raw", amount(8*st.Counted))
	if l.args.Format == "table" {
		return t.WriteFields(l.streams)
	}
	return t.WriteCSV(l.streams.Out)
}

// loadResult is the JSON summary of a load. Counts are strings, as in all JSON output.
type loadResult struct {
	Rows      uint64     `json:"rows,string"`
	Values    uint64     `json:"values,string"`
	Broken    uint64     `json:"broken,string"`
	Refused   cli.Counts `json:"refused"`
	Sketches  uint64     `json:"sketches,string"`
	Batches   uint64     `json:"batches,string"`
	BytesSent uint64     `json:"bytes_sent,string"`
	BytesRaw  uint64     `json:"bytes_raw,string"`
	Known     uint64     `json:"loaded_before,string"`
}

// exitError returns an error with the right exit code if any row was invalid or rejected.
func (l *loader) exitError() error {
	if l.invalidRowCount > 0 {
		return cli.Failuref("skipped %d of %d rows as invalid", l.invalidRowCount, l.rowsRead)
	}
	if refused := cli.Counts(l.stats.Refused).Total(); refused > 0 {
		return &client.RefusedError{Reason: strings.Join(slices.Sorted(maps.Keys(l.stats.Refused)), ", "), Values: refused, Message: "all other rows were loaded"}
	}
	return nil
}

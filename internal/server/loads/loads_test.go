package loads

import (
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/ledger"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

type (
	readRequest  = dmtv1.ReadLoadsRequest
	writeRequest = dmtv1.WriteLoadsRequest
)

type fixture struct {
	*Service
	t *testing.T
}

func open(t *testing.T, tune ...func(*raftfsm.Options)) fixture {
	node, forwarder := nodetest.Open(t, tune...)
	return fixture{New(node, query.NewReader(node, forwarder, nodetest.NoOutcomes{}, nil), forwarder), t}
}

func (f fixture) write(req *writeRequest) *dmtv1.WriteLoadsResponse {
	f.t.Helper()
	req.Name = "m"
	res, err := f.Write(f.t.Context(), req)
	if err != nil {
		f.t.Fatal(err)
	}
	return res
}

func (f fixture) read(req *readRequest) *dmtv1.ReadLoadsResponse {
	f.t.Helper()
	req.Name = "m"
	res, err := f.Read(f.t.Context(), req)
	if err != nil {
		f.t.Fatal(err)
	}
	return res
}

// existing returns those of some records that exist.
func (f fixture) existing(ids ...uint64) (found []uint64) {
	f.t.Helper()
	for _, r := range f.read(&readRequest{RecordIds: ids}).GetRecords() {
		if r.GetVersion() != 0 {
			found = append(found, r.GetId())
		}
	}
	return found
}

func coversOf(node string, covers ...*dmtv1.Cover) []*dmtv1.NodeCovers {
	return []*dmtv1.NodeCovers{{Node: node, Covers: covers}}
}

func numbered[T any](count int, f func(int) T) (list []T) {
	for i := range count {
		list = append(list, f(i))
	}
	return list
}

func TestWrite_Encoding(t *testing.T) {
	f := open(t)
	f.write(&writeRequest{
		Records: []*dmtv1.LoadRecord{{Id: 0xab, Value: []byte{7}, IsBrief: true}},
		Nodes:   coversOf("a", &dmtv1.Cover{From: 1, To: 3, First: &dmtv1.Edge{Count: 1, Sum: 2}, Last: &dmtv1.Edge{Count: 3, Sum: 4}}, &dmtv1.Cover{From: 10, To: 20, IsOther: true}),
		Common:  &dmtv1.Cover{Source: 5, File: 6, FileFrom: -1, FileTo: 4, Serial: 7, Labels: []uint64{8}, LabelNames: 9},
	})

	keys := []storage.MarkKey{recordKey("m", 0xab), nodeKey("m", "a")}
	values, err := f.node.Store().Marks(t.Context(), keys)
	if got, want := fmt.Sprintf("%x", keys), "[d11fb915cdd02d90ff6c6564676572ff 445f8aa499679f24ff6c6564676572ff]"; got != want {
		t.Errorf("keys = %s, want %s", got, want)
	}

	want := "[0107 00" +
		"0a41" + "08021006" + "1a0b0801110200000000000000" + "220b0803110400000000000000" + // span, edges
		"310500000000000000" + "3d06000000" + "40014808" + // source, file, span of the file
		"5007" + "5a080800000000000000" + "6509000000" + // serial, labels, label names
		"0a19" + "08141028" + "2801" + "5007" + "5a080800000000000000" + "6509000000" + "6801]"
	if got := fmt.Sprintf("%x", values); err != nil || got != want {
		t.Errorf("values = %s, %v, want %s", got, err, want)
	}
}

func TestWrite_ChangesAllOrNothing(t *testing.T) {
	f := open(t)
	cover := &dmtv1.Cover{From: 1, To: 2}
	first := f.write(&writeRequest{Records: []*dmtv1.LoadRecord{{Id: 1}}, Nodes: coversOf("a", cover)})

	for _, req := range []*writeRequest{
		{Records: []*dmtv1.LoadRecord{{Id: 2}}, Nodes: coversOf("a", cover)},
		{Records: []*dmtv1.LoadRecord{{Id: 2}, {Id: 1}}, Nodes: coversOf("b", cover)},
	} {
		if res := f.write(req); !res.GetHasChanged() {
			t.Errorf("Write(%v) = %v, want has_changed", req, res)
		}
	}
	if count := f.node.Store().LedgerCount(); count != 2 {
		t.Errorf("LedgerCount = %d, want 2", count)
	}
	if res := f.write(&writeRequest{Records: []*dmtv1.LoadRecord{{Id: 1, Version: first.GetVersions()[1]}}}); res.GetHasChanged() {
		t.Errorf("Write with the returned version = %v, want success", res)
	}
}

func TestService_RejectsInvalidRequestsAndLogsNothing(t *testing.T) {
	f := open(t)
	check := func(err error, field, reason string) {
		t.Helper()
		detail, _ := api.FromError(nodetest.Errors.Map(err))
		if detail.GetField() != field || detail.GetReason() != reason || f.node.Store().LedgerCount() > 0 {
			t.Errorf("error = %v (%v), want %s in %s and no change", err, detail, reason, field)
		}
	}
	read := func(req *readRequest, field, reason string) {
		t.Helper()
		_, err := f.Read(t.Context(), req)
		check(err, field, reason)
	}
	write := func(req *writeRequest, field, reason string) {
		t.Helper()
		req.Name = "m"
		_, err := f.Write(t.Context(), req)
		check(err, field, reason)
	}

	a, cover := []string{"a"}, &dmtv1.Cover{From: 1, To: 2}
	read(&readRequest{}, "name", window.ReasonEmpty)
	read(&readRequest{Name: `m{a="b"}`}, "name", window.ReasonConflict)
	read(&readRequest{Name: "m", To: 1, Nodes: []string{""}}, "node", window.ReasonEmpty)
	read(&readRequest{Name: "m", To: 1, Nodes: []string{"a", "b", "a"}}, "nodes", window.ReasonConflict)
	read(&readRequest{Name: "m", To: 1, Nodes: numbered(ledger.MaxNodes+1, func(i int) string { return fmt.Sprint(i) })}, "nodes", window.ReasonTooMany)
	read(&readRequest{Name: "m", RecordIds: numbered(maxRecords+1, func(i int) uint64 { return uint64(i) })}, "records", window.ReasonTooMany)
	read(&readRequest{Name: "m", Labels: make([]uint64, ledger.MaxLabels+1)}, "labels", window.ReasonTooMany)
	read(&readRequest{Name: "m", Nodes: a}, "to", window.ReasonRange)
	read(&readRequest{Name: "m", Nodes: a, From: math.MaxInt64 - 1, To: math.MaxInt64}, "to", window.ReasonRange)

	write(&writeRequest{Nodes: append(coversOf("a", cover), coversOf("a", cover)...)}, "nodes", window.ReasonConflict)
	write(&writeRequest{Records: []*dmtv1.LoadRecord{{Id: 1}, {Id: 1}}}, "records", window.ReasonConflict)
	write(&writeRequest{Records: []*dmtv1.LoadRecord{{Value: make([]byte, storage.MaxMarkBytes)}}}, "records", window.ReasonTooLong)
	write(&writeRequest{Nodes: coversOf("a", cover), Common: &dmtv1.Cover{Labels: make([]uint64, ledger.MaxLabels+1)}}, "labels", window.ReasonTooMany)
	write(&writeRequest{Nodes: coversOf("a", slices.Repeat([]*dmtv1.Cover{cover}, maxAddedCovers+1)...)}, "covers", window.ReasonTooMany)
	write(&writeRequest{Nodes: coversOf("a", &dmtv1.Cover{})}, "to", window.ReasonRange)
	write(&writeRequest{Nodes: coversOf("a", &dmtv1.Cover{From: math.MinInt64, To: 1})}, "to", window.ReasonRange)
	write(&writeRequest{Nodes: coversOf("a", &dmtv1.Cover{From: 1, To: math.MaxInt64})}, "to", window.ReasonRange)
}

func TestWrite_UnknownFieldsDoNotFillANode(t *testing.T) {
	f := open(t)
	common := new(dmtv1.Cover)
	common.ProtoReflect().SetUnknown(protowire.AppendBytes(protowire.AppendTag(nil, 999, protowire.BytesType), make([]byte, 40<<10)))
	for i := range int64(2) {
		nodes := coversOf("a", &dmtv1.Cover{From: i + 1, To: i + 2})
		nodes[0].Version = f.read(&readRequest{Nodes: []string{"a"}, To: 1}).GetNodes()[0].GetVersion()
		f.write(&writeRequest{Nodes: nodes, Common: common})
	}
}

// A write that would be large takes only its first nodes, and no record.
func TestWrite_LargeRequestIsWrittenInParts(t *testing.T) {
	if largest := (ledger.AtomicNodes + maxRecords + 1) * (storage.MaxMarkBytes + 64); largest > raftfsm.MaxEntryBytes {
		t.Errorf("a write may have %d bytes, want at most %d", largest, raftfsm.MaxEntryBytes)
	}

	f := open(t)
	covers := numbered(ledger.MaxRuns+1, func(i int) *dmtv1.Cover { return &dmtv1.Cover{From: int64(2*i + 1), To: int64(2*i + 2)} })
	req := &writeRequest{
		Records: []*dmtv1.LoadRecord{{Id: 1}}, Common: &dmtv1.Cover{Labels: make([]uint64, ledger.MaxLabels)},
		Nodes: numbered(600, func(i int) *dmtv1.NodeCovers { return coversOf(fmt.Sprint(i), covers...)[0] }),
	}
	count := len(f.write(req).GetVersions())
	if count < ledger.AtomicNodes || count == len(req.GetNodes()) || f.existing(1) != nil {
		t.Fatalf("Write takes %d nodes and the records %v, want a part of the nodes and no record", count, f.existing(1))
	}

	req.Nodes = req.GetNodes()[count:]
	if res := f.write(req); len(res.GetVersions()) != len(req.GetNodes())+1 || f.existing(1) == nil {
		t.Errorf("Write of the rest = %v, want all nodes and the record", res)
	}
	if elements := ledger.MaxNodes*(1+len(covers)) + maxRecords + ledger.MaxLabels; elements > api.MaxElements {
		t.Errorf("a load may send %d elements, want at most %d", elements, api.MaxElements)
	}
}

func TestService_NeedsFormat11(t *testing.T) {
	f := open(t, func(o *raftfsm.Options) { o.HoldUpgrade = true })
	_, readErr := f.Read(t.Context(), &readRequest{Name: "m"})

	// The follower of an older leader must not forward a write.
	_, f.forwarder = nodetest.Follow(t, dmtv1connect.UnimplementedTrackerHandler{})
	_, writeErr := f.Write(t.Context(), &writeRequest{Name: "m", Records: []*dmtv1.LoadRecord{{Id: 1}}})
	for _, err := range []error{readErr, writeErr} {
		if detail, _ := api.FromError(err); detail.GetReason() != api.ReasonMemberTooOld {
			t.Errorf("error = %v, want %s", err, api.ReasonMemberTooOld)
		}
	}

	// A gateway still gets its values.
	nodetest.Add(t, f.node, "m", "a", 1)
	if res := f.read(&readRequest{IgnoreLedger: true, Nodes: []string{"a"}, To: window.MaxTime}); len(res.GetNodes()[0].GetOthers()) != 1 {
		t.Errorf("Read with ignore_ledger = %v, want one run", res)
	}
}

func TestRead_ListsTheValuesThatNoCoverAccountsFor(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		f := open(t)
		time.Sleep(3 * time.Minute)     // the day begins with the fake time
		now := f.node.Now().Unix() - 60 // the time of nodetest.Add
		bucket, x, y := window.TenSeconds.Bucket(now).Span(), ledger.HashLabels(`m{a="x"}`), ledger.HashLabels(`m{a="y"}`)
		nodetest.Add(t, f.node, `m{a="x"}`, "a", 1)

		check := func(labels []uint64, from int64, wantCovers int, wantOthers, wantFilled spanset.Set) *dmtv1.NodeCovers {
			t.Helper()
			n := f.read(&readRequest{Nodes: []string{"a"}, From: from, To: from + 1, Labels: labels}).GetNodes()[0]
			if len(n.GetCovers()) != wantCovers || !slices.Equal(ledger.TimeOf(n.GetOthers()), wantOthers) || !slices.Equal(ledger.TimeOf(n.GetFilled()), wantFilled) {
				t.Errorf("Read(%x, %d) = %v, want %d covers, others in %v, filled in %v", labels, from-now, n, wantCovers, wantOthers, wantFilled)
			}
			return n
		}
		add := func(read *dmtv1.NodeCovers, labels []uint64, isOther bool) {
			nodes := coversOf("a", &dmtv1.Cover{From: now, To: now + 1, IsOther: isOther})
			nodes[0].Version = read.GetVersion()
			f.write(&writeRequest{Nodes: nodes, Common: &dmtv1.Cover{Labels: labels}})
		}

		run := spanset.Set{bucket}
		check(x, now-60, 0, run, nil) // the first load of a day
		check(x, now-int64(window.Day), 0, nil, nil)
		add(check(y, now, 0, nil, nil), y, false)
		check(x, now, 0, run, nil)
		check(nil, now-60, 0, nil, nil) // a later load of that day
		add(check(nil, now, 1, run, run), x, true)
		check(x, now, 1, nil, run)
		check(x, now-int64(window.Day), 0, nil, nil)
	})
}

func TestAddBucket_KeepsFewRuns(t *testing.T) {
	var runs spanset.Set
	for i := range int64(3 * maxOpenRuns) {
		runs = addBucket(runs, window.TenSeconds.Bucket(20*i).Span())
		if len(runs) > maxOpenRuns || !spanset.Contains(runs, 20*i) || !spanset.Contains(runs, 20*(i/2)) {
			t.Fatalf("bucket %d leaves %d runs, want at most %d with all buckets", i, len(runs), maxOpenRuns)
		}
	}
}

func TestWrite_FullLedgerLosesBriefRecordsAndThenTheOldest(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		f := open(t)
		f.maxCount = scansPerLedger
		for id := range uint64(f.maxCount + 3) {
			f.write(&writeRequest{Records: []*dmtv1.LoadRecord{{Id: id, IsBrief: id == 5}}})
			time.Sleep(time.Second)
		}
		if got, want := f.existing(0, 1, 2, 5), []uint64{1, 2}; !slices.Equal(got, want) {
			t.Errorf("the ledger has the records %v, want %v", got, want)
		}
	})
}

func TestRunExpiry_RemovesOnlyBriefRecords(t *testing.T) {
	testenv.InFakeTime(t, func(t *testing.T) {
		var skipped atomic.Int64
		f := open(t, func(o *raftfsm.Options) {
			o.Now = func() time.Time { return time.Now().Add(time.Duration(skipped.Load())) }
		})
		go f.RunExpiry(t.Context(), slog.New(slog.DiscardHandler))
		f.write(&writeRequest{Records: []*dmtv1.LoadRecord{{Id: 1}, {Id: 2, IsBrief: true}}})

		skipped.Store(int64(storage.MarkMemory))
		time.Sleep(time.Minute)
		if err := f.node.AcceptClock(t.Context()); err != nil {
			t.Fatal(err)
		}

		time.Sleep(expiryInterval)
		if got := f.existing(1, 2); !slices.Equal(got, []uint64{1}) {
			t.Errorf("after a week, the ledger has the records %v, want only 1", got)
		}
	})
}

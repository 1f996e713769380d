package client

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// A node goes through disk errors, kills, power failures, outages, rejections and withdrawals. Every value is unique, so the
// test knows the fate of each:
//
//   - None is ingested twice.
//   - While the cluster responds, a new value arrives. So does the backlog on a full disk, unless the file has a rejected
//     batch or a commit of unknown outcome.
//   - A value that Sync or Close called durable is lost only at the memory limit, and only before the disk fails.
//   - The file is emptied only when the cluster has its values.
//
// A seed decides the faults, but not the order in which goroutines meet them.
func TestSpool_SurvivesDiskErrorsKillsAndOutages(t *testing.T) {
	t.Parallel()
	first := testenv.Seed(t)
	for i := range uint64(testenv.Rounds(15, 1000)) {
		synctest.Test(t, func(t *testing.T) { newNodeSim(t, first+i).run() })
		if t.Failed() {
			t.Fatalf("failed with DMT_TEST_SEED=%d", first+i)
		}
	}
}

type diskState int

const (
	diskHealthy   diskState = iota
	diskFull                // a file can only be marked or cleared
	diskReadOnly            // every write fails, and changes nothing
	diskFailsSync           // writes often fail, and may or may not be durable
)

// simMetrics is the number of metrics. Value i is i/simMetrics of metric i%simMetrics, so that each has a bin of its own.
const (
	simMetrics   = 4
	maxSimValues = 128 * simMetrics
)

// simFile is the content of a spool file: the encoded records by key.
type simFile map[string][]byte

// nodeSim is a node with its disk and its network.
type nodeSim struct {
	t       *testing.T
	cluster *fakeCluster
	network *fakeNetwork
	steps   *rand.Rand // used only by the test's goroutine

	mu             sync.Mutex // guards the fields below
	faults         *rand.Rand
	client         *Client
	recorder       *Recorder
	isDead         bool // the process was killed, so nothing that its goroutines still do has an effect
	stepsUntilKill int  // number of writes and requests; 0 for never
	disk           diskState
	isOutage       bool
	isFlaky        bool      // requests get lost, and batches are rejected
	versions       []simFile // a power failure leaves any of them, and a kill the last
	loadedVersion  int       // the process cannot know that the versions before this one may return
	ingestCounts   []int     // by value
	isDurable      []bool    // by value: the client has promised that it survives a kill
	mayBeDropped   []bool    // by value
	firstOfProcess int       // first value of the present process
	mayBeStuck     bool      // a rejection or a failed sync may have left values in the file that wait for a commit
}

func newNodeSim(t *testing.T, seed uint64) *nodeSim {
	n := &nodeSim{
		t: t, cluster: newFakeCluster(), versions: []simFile{{}},
		steps: rand.New(rand.NewPCG(seed, 1)), faults: rand.New(rand.NewPCG(seed, 2)),
	}
	n.network = newFakeNetwork(n.cluster, "a:1")
	n.network.setFaults(n.chooseNetworkFault)
	n.cluster.admit, n.cluster.admitEntry = n.admitBatch, n.countEntry
	return n
}

func (n *nodeSim) locked(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

func (n *nodeSim) run() {
	for range 8 {
		n.startProcess()
		for range n.steps.IntN(25) {
			n.step()
		}
		n.endProcess()
	}

	n.locked(func() { n.disk, n.isOutage, n.isFlaky = diskHealthy, false, false })
	n.startProcess()
	n.locked(func() { n.recorder = nil })
	if err := n.client.Close(n.t.Context()); errors.As(err, new(*UnsentError)) {
		n.t.Errorf("last Close = %v", err)
	}

	for value, count := range n.ingestCounts {
		if count == 0 && n.isDurable[value] && !n.mayBeDropped[value] {
			n.t.Errorf("value %d was durable, but is lost", value)
		}
	}
	if left := n.countValues(n.versions[len(n.versions)-1]); left > 0 {
		n.t.Errorf("the spool still has %d values", left)
	}
	n.cluster.check(n.t)
}

func (n *nodeSim) startProcess() {
	c, err := New([]string{"a:1"}, Options{
		HTTPClient:      n.network,
		Logger:          slog.New(slog.DiscardHandler),
		OnDrop:          n.checkDrop,
		FlushEvery:      []time.Duration{time.Second, 10 * time.Second, time.Minute, time.Hour}[n.steps.IntN(4)],
		MaxInFlight:     1 + n.steps.IntN(4),
		MaxPendingBytes: []int64{4 << 10, 1 << 20}[n.steps.IntN(2)],
	})
	if err != nil {
		n.t.Fatal(err)
	}
	recorder := c.Recorder("n1", RecorderOptions{})
	n.locked(func() {
		n.client, n.recorder = c, recorder
		n.isDead, n.stepsUntilKill = false, 0
		n.loadedVersion = 0
		n.firstOfProcess = len(n.ingestCounts)
	})

	if err := c.sender.openStore(&simStore{nodeSim: n}, "sim", true); err != nil {
		n.t.Fatal(err)
	}
}

// endProcess closes or kills the client.
func (n *nodeSim) endProcess() {
	if n.steps.IntN(4) == 0 {
		n.closeClient()
	} else {
		n.locked(func() { n.stepsUntilKill = 1 + n.steps.IntN(8) })
		n.addValues(3)
		time.Sleep(time.Duration(n.steps.IntN(70)) * time.Second)
		n.locked(func() { n.isDead = true })
		clienthook.Of(n.client).Kill()
	}

	n.locked(func() {
		if n.steps.IntN(2) == 0 { // a power failure
			n.versions = []simFile{n.versions[n.steps.IntN(len(n.versions))]}
		}
	})
}

// closeClient closes the client, and compares the values that it calls spooled with the file.
func (n *nodeSim) closeClient() {
	n.locked(func() { n.recorder = nil })
	ctx, cancel := context.WithTimeout(n.t.Context(), time.Duration(n.steps.IntN(20))*time.Second)
	defer cancel()
	unsent, ok := errors.AsType[*UnsentError](n.client.Close(ctx))
	if !ok {
		return
	}

	for _, file := range n.versions[n.loadedVersion:] {
		if stored := n.countValues(file); stored < unsent.Spooled {
			n.t.Errorf("Close = %v, but the file may have only %d values", unsent, stored)
		}
	}
	if n.disk == diskHealthy && unsent.Spooled != unsent.Values {
		n.t.Errorf("Close on a healthy disk = %v, want all values in the spool", unsent)
	}
}

func (n *nodeSim) countValues(file simFile) (values uint64) {
	for key, value := range file {
		r, _ := record.Decode([]byte(key), value) // Load reports an error
		values += valuesInRecord(r)
	}
	return values
}

func valuesInRecord(r record.Record) (values uint64) {
	switch r := r.(type) {
	case *record.Delta:
		values = r.Count
	case *record.Batch:
		for _, e := range r.Entries {
			values += e.Count
		}
	}
	return values
}

func (n *nodeSim) step() {
	switch n.steps.IntN(13) {
	case 0, 1:
		n.locked(func() { n.disk = diskState(n.steps.IntN(4)) })
	case 2:
		n.locked(func() { n.isOutage, n.isFlaky = n.steps.IntN(2) == 0, n.steps.IntN(2) == 0 })
	case 3, 4:
		n.addValues(1 + n.steps.IntN(4))
		n.sync()
	case 5:
		n.checkDelivery()
	case 6, 7:
		withdrawLargeBatches(n.client, n.steps.IntN(3) > 0)
	case 8: // the disk fills while durable values may wait for their flush
		n.addValues(2)
		n.sync()
		n.locked(func() { n.disk = diskFull })
		n.checkDelivery()
	default:
		for range 1 + n.steps.IntN(6) {
			n.addValues(1 + n.steps.IntN(2))
			time.Sleep(time.Duration(n.steps.IntN(12_000)) * time.Millisecond)
		}
	}
}

// addValues records new values, and returns the number of all values so far.
func (n *nodeSim) addValues(count int) (total int) {
	n.mu.Lock()
	recorder, from := n.recorder, len(n.ingestCounts)
	if recorder == nil {
		count = 0
	}
	total = min(from+count, maxSimValues)
	n.ingestCounts = append(n.ingestCounts, make([]int, total-from)...)
	n.isDurable = append(n.isDurable, make([]bool, total-from)...)
	n.mayBeDropped = append(n.mayBeDropped, make([]bool, total-from)...)
	n.mu.Unlock()

	for value := from; value < total; value++ {
		recorder.AddInt(fmt.Sprint("m", value%simMetrics), int64(value/simMetrics))
	}
	return total
}

func (n *nodeSim) sync() {
	synctest.Wait()
	total := n.addValues(0)
	err := n.client.Sync(n.t.Context())

	n.mu.Lock()
	defer n.mu.Unlock()
	if err != nil && n.disk == diskHealthy {
		n.t.Errorf("Sync on a healthy disk = %v", err)
	}
	if err == nil {
		for value := n.firstOfProcess; value < total; value++ {
			n.isDurable[value] = true
		}
	}
}

// checkDelivery ends the outage, and checks that values arrive in spite of the disk.
func (n *nodeSim) checkDelivery() {
	if n.disk == diskFailsSync {
		return // any value may have reached the file, and may have to wait
	}
	n.addValues(1)
	n.sync() // now the client knows the state of the disk
	from := n.addValues(0)
	n.addValues(2)
	time.Sleep(15 * time.Second) // they may be merged
	to := n.addValues(2)

	n.locked(func() { n.isOutage, n.isFlaky = false, false })
	synctest.Sleep(3 * time.Minute)

	if flushEvery := n.client.options.FlushEvery; flushEvery > time.Minute {
		synctest.Sleep(flushEvery + flushEvery/10)
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	if n.disk == diskHealthy || n.disk == diskFull && !n.mayBeStuck {
		from = 0
	}
	for value := from; value < to; value++ {
		isKnown := value >= n.firstOfProcess || n.isDurable[value]
		if isKnown && n.ingestCounts[value] == 0 && !n.mayBeDropped[value] {
			n.t.Errorf("value %d has not arrived, with disk state %d", value, n.disk)
		}
	}
}

func (n *nodeSim) checkDrop(d Dropped) {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch d.Reason {
	case ReasonMemory:
		for value := range n.mayBeDropped {
			n.mayBeDropped[value] = n.mayBeDropped[value] || d.Metric == fmt.Sprint("m", value%simMetrics)
		}
	case ReasonClosed:
	default:
		n.t.Errorf("OnDrop(%+v)", d)
	}
}

// countStep notes a write or a request, and reports whether the process dies in it. The caller holds n.mu.
func (n *nodeSim) countStep() (dies bool) {
	n.stepsUntilKill--
	dies = n.stepsUntilKill == 0
	n.isDead = n.isDead || dies
	return dies
}

func (n *nodeSim) chooseNetworkFault(string, string) fault {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.isDead || n.isOutage {
		return lostRequest
	}

	switch {
	case n.countStep():
		return lostResponse
	case n.isFlaky:
		return []fault{noFault, noFault, lostRequest, lostResponse, duplicateRequest}[n.faults.IntN(5)]
	}
	return noFault
}

// admitBatch rejects some batches in a way that makes the client send their deltas again.
func (n *nodeSim) admitBatch(b *dmtv1.Batch) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.isFlaky && len(b.GetEntries()) > 1 && n.faults.IntN(3) == 0 {
		n.mayBeStuck = true
		return api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonTooLarge}, "too large")
	}
	return nil
}

func (n *nodeSim) countEntry(e *dmtv1.Entry) (rejection string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, value := range n.decodeValues(e.GetMetric(), e.GetSketch()) {
		n.ingestCounts[value]++
		if n.ingestCounts[value] > 1 {
			n.t.Errorf("value %d was ingested %d times", value, n.ingestCounts[value])
		}
	}
	return ""
}

// decodeValues returns the values of a sketch, each as often as it occurs.
func (n *nodeSim) decodeValues(metric string, encoded []byte) (values []int) {
	var s sketch.Sketch
	if err := s.UnmarshalBinary(encoded); err != nil {
		n.t.Error(err)
	}

	for bin := range s.Bins() {
		for range bin.Count {
			values = append(values, int(bin.Lower.Float64())*simMetrics+int(metric[1]-'0'))
		}
	}
	return values
}

// listValues returns the values of a file.
func (n *nodeSim) listValues(file simFile) (values []int) {
	var entries []record.Entry
	for key, value := range file {
		r, _ := record.Decode([]byte(key), value) // Load reports an error
		switch r := r.(type) {
		case *record.Delta:
			entries = append(entries, r.Entry)
		case *record.Batch:
			entries = append(entries, r.Entries...)
		}
	}

	for _, e := range entries {
		values = append(values, n.decodeValues(e.Metric, e.Sketch)...)
	}
	return values
}

// simStore is the record.Store of a nodeSim.
type simStore struct {
	*nodeSim
	isLoaded  bool
	mayCommit bool
}

var simMarkKey = string(new(record.Mark).Key())

var errSimDisk = fmt.Errorf("simulated: %w", record.ErrUnwritable)

func (s *simStore) Load(add func(record.Record)) ([]error, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.disk == diskReadOnly {
		return nil, errSimDisk
	}

	file := s.versions[len(s.versions)-1]
	keys := slices.Sorted(maps.Keys(file))
	if file[simMarkKey] != nil {
		keys = append([]string{simMarkKey}, keys[:len(keys)-1]...)
	}
	for _, key := range keys {
		r, err := record.Decode([]byte(key), file[key])
		if err != nil {
			s.t.Error(err)
		}
		add(r)
	}
	s.isLoaded = true
	s.loadedVersion = len(s.versions) - 1
	return nil, nil
}

func (s *simStore) Commit(put iter.Seq[record.Record], remove [][]byte) (bool, error) {
	if !s.mayCommit {
		s.t.Error("Commit does not follow a successful write")
	}

	var file simFile
	s.locked(func() { file = maps.Clone(s.versions[len(s.versions)-1]) })
	for _, key := range remove {
		delete(file, string(key))
	}
	return s.putAndWrite(file, put)
}

func (s *simStore) Rewrite(all iter.Seq[record.Record]) (bool, error) {
	return s.putAndWrite(simFile{}, all)
}

func (s *simStore) putAndWrite(file simFile, put iter.Seq[record.Record]) (changed bool, err error) {
	// Recording and merging go on during a write.
	var recorder *Recorder
	s.locked(func() {
		if s.faults.IntN(10) == 0 {
			recorder = s.recorder
		}
	})
	if recorder != nil {
		s.addValues(simMetrics)
		recorder.sender.drainOpenBucket([]*sourceState{&recorder.sourceState})
	}
	for r := range put {
		file[string(r.Key())] = r.AppendValue(nil)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	changed, err = s.write(file, s.disk == diskFull || s.disk == diskReadOnly)
	s.mayCommit = err == nil
	s.mayBeStuck = s.mayBeStuck && !changed || changed && err != nil || hasVoidBatch(file)
	return changed, err
}

func hasVoidBatch(file simFile) bool {
	for key, value := range file {
		r, _ := record.Decode([]byte(key), value) // Load reports an error
		if b, ok := r.(*record.Batch); ok && b.Void {
			return true
		}
	}
	return false
}

func (s *simStore) Sync() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, err := s.write(s.versions[len(s.versions)-1], s.disk == diskReadOnly)
	return err
}

func (s *simStore) Mark(m *record.Mark) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	// A rename does not make the content of a file durable.
	var versions []simFile
	for _, file := range s.versions {
		file = maps.Clone(file)
		file[simMarkKey] = m.AppendValue(nil)
		versions = append(versions, file)
	}

	s.mayCommit = false
	_, err := s.write(versions[len(versions)-1], s.disk == diskReadOnly)
	if err == nil {
		s.versions = versions
	}
	return err
}

func (s *simStore) Clear() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, value := range s.listValues(s.versions[len(s.versions)-1]) {
		if s.ingestCounts[value] == 0 && !s.mayBeDropped[value] && s.client.options.MaxPendingBytes > 4<<10 {
			s.t.Errorf("Clear of value %d, which has not arrived", value)
		}
	}

	s.mayCommit = false
	_, err := s.write(simFile{}, s.disk == diskReadOnly)
	return err
}

// write makes file the content of the disk, as far as the faults allow. The caller holds s.mu.
func (s *simStore) write(file simFile, isRefused bool) (changed bool, err error) {
	if !s.isLoaded {
		s.t.Error("write before Load")
	}
	if s.isDead || isRefused {
		return false, errSimDisk
	}

	if s.countStep() || s.disk == diskFailsSync && s.faults.IntN(3) > 0 {
		changed = s.faults.IntN(2) == 0
		if changed {
			s.versions = append(s.versions, file)
		}
		return changed, errSimDisk
	}
	s.versions, s.loadedVersion = []simFile{file}, 0
	return true, nil
}

func (*simStore) Close() error { return nil }

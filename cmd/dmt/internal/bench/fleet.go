package bench

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/bench/fleet"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/flagerr"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
	"github.com/distributed-median-tracker/dmt/storage"
)

// These are names inside the --keep directory: the data directories of the servers to compare with,
// and the file that describes the sent data.
const (
	baselineDir  = "baseline"
	victoriaDir  = "victoriametrics"
	manifestFile = "fleet.json"
)

// fleetManifest describes the data that a run of the fleet scenario has sent.
type fleetManifest struct {
	fleet.Config
	fleet.Totals
	End int64 `json:"end"` // Unix time just after the last scrape

	AgeDays int          `json:"age_days,omitempty"` // number of past roll-outs
	Aged    fleet.Totals `json:"aged,omitzero"`      // the part of Totals that they have sent
}

// fleetRun is one run of the fleet scenario.
type fleetRun struct {
	*scenarioRun
	options          *fleetOptions
	servers          []*measuredServer // the build under test, then the servers to compare with, if any
	sentDataManifest fleetManifest
	earlierTotals    fleet.Totals // sent before the history, by --age or by the run that --resume continues
	failedQueries    []string     // on the build under test
}

// startFleetMembers starts a single-member cluster for the build under test. It also starts the
// servers to compare with.
func (b *scenarioRun) startFleetMembers(ctx context.Context) error {
	o := &b.opts.fleet
	dir, err := b.opts.fleetDir()
	if err != nil {
		return err
	}
	flags, err := o.memberFlags()
	if err != nil {
		return err
	}

	b.localCluster = &localCluster{opts: b.opts, dir: dir, keepFiles: o.dirToKeepDataIn+o.dirWithDataToReuse != ""}
	if err := b.localCluster.startSingleMember(ctx, "", flags...); err != nil {
		return err
	}
	if o.victoriaBinary != "" {
		b.victoriaCluster = &localCluster{opts: b.opts, dir: filepath.Join(dir, victoriaDir), keepFiles: b.localCluster.keepFiles}
		if err := b.victoriaCluster.startPeer(ctx, productVictoriaMetrics, o.victoriaBinary); err != nil {
			return flagerr.Errorf("victoriametrics", "%w", err)
		}
	}
	if o.baselineBinary+o.prometheusBinary == "" {
		return nil
	}
	b.baselineCluster = &localCluster{opts: b.opts, dir: filepath.Join(dir, baselineDir), keepFiles: b.localCluster.keepFiles}
	if o.prometheusBinary != "" {
		if err := b.baselineCluster.startPeer(ctx, productPrometheus, o.prometheusBinary); err != nil {
			return flagerr.Errorf("baseline-prometheus", "%w", err)
		}
		return nil
	}
	if err := b.baselineCluster.startSingleMember(ctx, o.baselineBinary, flags...); err != nil {
		return flagerr.Errorf("baseline", "%w", err)
	}
	return nil
}

// streamsPerSeries leaves room for the streams of both the old and the new pods, if all are replaced within an hour.
const streamsPerSeries = 3

// memberFlags raises --max-streams for a fleet that would exceed the default.
func (o *fleetOptions) memberFlags() ([]string, error) {
	series := o.seriesCount
	if o.dirWithDataToReuse != "" {
		manifest, err := readManifest(o.dirWithDataToReuse)
		if err != nil {
			return nil, err
		}
		series = manifest.Series
	}

	streams := streamsPerSeries * series
	if streams <= validate.DefaultMaxStreams {
		return nil, nil
	}
	return []string{"--max-streams", strconv.Itoa(streams)}, nil
}

// fleetDir returns the data directory for the fleet scenario. It is the --reuse or --keep
// directory, or else a new temporary one.
func (opts *options) fleetDir() (string, error) {
	o := &opts.fleet
	switch {
	case o.dirWithDataToReuse != "":
		if _, err := os.Stat(filepath.Join(o.dirWithDataToReuse, baselineDir)); err != nil && o.baselineBinary != "" {
			return "", cli.BadFlagf("reuse", "with --baseline, the data must be from a run with both --keep and --baseline: %v", err)
		}
		if _, err := os.Stat(filepath.Join(o.dirWithDataToReuse, victoriaDir)); err != nil && o.victoriaBinary != "" {
			return "", cli.BadFlagf("reuse", "with --victoriametrics, the data must be from a run with both --keep and --victoriametrics: %v", err)
		}
		return o.dirWithDataToReuse, nil
	case o.dirToKeepDataIn != "":
		entries, err := os.ReadDir(o.dirToKeepDataIn)
		if len(entries) > 0 {
			return "", cli.BadFlagf("keep", "%s is not empty; --reuse queries the data of an earlier run", o.dirToKeepDataIn)
		}
		if errors.Is(err, fs.ErrNotExist) {
			err = os.MkdirAll(o.dirToKeepDataIn, 0o750)
		}
		return o.dirToKeepDataIn, err
	}
	return os.MkdirTemp(opts.parentDir, "dmt-bench-")
}

// startSingleMember starts the only member of a cluster. If binary is empty, it runs the current
// executable.
func (c *localCluster) startSingleMember(ctx context.Context, binary string, flags ...string) error {
	addrs, err := loopback.FreeAddrs(1)
	if err != nil {
		return err
	}
	m := c.addMember(addrs[0])
	m.binary = binary
	m.flags = append(m.flags, flags...)
	if err := m.start(); err != nil {
		return err
	}
	return c.waitForVoters(ctx, 1, max(clusterWaitTimeout, c.opts.maxLoadTime))
}

func readManifest(dir string) (m fleetManifest, err error) {
	path := filepath.Join(dir, manifestFile)
	text, err := fileops.ReadSmall(path, fileops.MaxSettingsBytes)
	if err != nil {
		return m, cli.BadFlagf("reuse", "needs the directory of a finished run with --keep: %v", err)
	}
	if err := json.Unmarshal(text, &m); err != nil {
		return m, cli.BadFlagf("reuse", "%s: %v", path, err)
	}
	if m.Name == "" || m.Series < fleet.SeriesPerPod || m.Pods < 1 || m.LifetimeSeconds < 1 || m.Points == 0 {
		return m, cli.BadFlagf("reuse", "%s does not describe a fleet", path)
	}
	return m, nil
}

func (m fleetManifest) write(dir string) error {
	text, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, manifestFile), append(text, '\n'), 0o600)
}

// runFleetScenario sends the histograms of a simulated fleet by remote write, and runs the queries
// of a dashboard. If the build under test fails a query or has the wrong number of values, the
// scenario fails after reporting all results.
func (b *scenarioRun) runFleetScenario(ctx context.Context) error {
	r := &fleetRun{scenarioRun: b, options: &b.opts.fleet}
	if b.localCluster == nil {
		r.servers = []*measuredServer{{run: b, name: "the cluster", url: strings.TrimSuffix(b.memberURL(b.opts.Addrs[0]), "/")}}
	} else {
		r.servers = []*measuredServer{b.newMeasuredServer("the member", b.localCluster)}
	}
	if b.baselineCluster != nil {
		r.servers = append(r.servers, b.newMeasuredServer("the baseline", b.baselineCluster))
	}
	if b.victoriaCluster != nil {
		r.servers = append(r.servers, b.newMeasuredServer("VictoriaMetrics", b.victoriaCluster))
	}
	if dir := b.opts.cpuProfileDir; dir != "" {
		if err := os.MkdirAll(dir, 0o750); err != nil {
			return err
		}
	}
	if err := r.sendOrReuseData(ctx); err != nil {
		return err
	}
	if err := r.awaitTotals(ctx); err != nil {
		return err
	}
	if b.victoriaCluster != nil {
		if err := r.servers[len(r.servers)-1].mergeVictoriaParts(ctx); err != nil {
			return err
		}
	}
	failed, err := r.runQueries(ctx)
	if err != nil {
		return err
	}
	failed = append(r.failedQueries, failed...)
	if err := r.reportServerMemory("peak_resident", "VmHWM", "the most since the server's start, with mapped pages of files"); err != nil {
		return err
	}
	err = errors.Join(r.checkValueCount(ctx), r.reportDiskSpace(ctx))
	if len(failed) > 0 {
		err = errors.Join(err, cli.Failuref("queries failed: %s", strings.Join(failed, ", ")))
	}
	return err
}

// sendOrReuseData sends the fleet's data, or with --reuse reads the description of data sent
// earlier. It then waits until the servers are idle.
func (r *fleetRun) sendOrReuseData(ctx context.Context) (err error) {
	o := r.options
	if o.dirWithDataToReuse != "" {
		if r.sentDataManifest, err = readManifest(o.dirWithDataToReuse); err != nil {
			return err
		}
		r.reportAge()
		if !o.resumesSending {
			return r.waitUntilFlushedAndIdle(ctx)
		}
		if err := r.awaitTotals(ctx); err != nil {
			return err
		}
		return r.sendScrapes(ctx, r.sentDataManifest.WithNewPods(r.sentDataManifest.End, r.historyBegin()))
	}

	c := o.config()
	c.Name = "http_seconds"
	c.Seed = r.opts.seed
	c.Begin = r.historyBegin()
	if r.localCluster == nil {
		// use a unique name, because an existing cluster has other data
		c.Name = fmt.Sprintf("bench_%08x_seconds", rand.Uint32())
	}
	r.sentDataManifest = fleetManifest{Config: c}
	if err := r.age(ctx); err != nil {
		return err
	}

	// The time that the ageing took must not lengthen the history, but a dense past must not be followed by a gap.
	if o.ageInterval == 0 {
		c.Begin = r.historyBegin()
	}
	return r.sendScrapes(ctx, c)
}

// sendScrapes sends the history and the live data of a fleet, and saves the manifest if the data is kept.
func (r *fleetRun) sendScrapes(ctx context.Context, c fleet.Config) error {
	r.sentDataManifest.Config = c
	r.sentDataManifest.End = c.Begin
	r.earlierTotals = r.sentDataManifest.Totals
	if err := r.ingest(ctx, fleet.New(c)); err != nil {
		return err
	}

	dir := cmp.Or(r.options.dirToKeepDataIn, r.options.dirWithDataToReuse)
	if dir == "" {
		return nil
	}
	return r.sentDataManifest.write(dir)
}

// historyBegin returns the Unix time of the first scrape, for a history that ends now.
func (r *fleetRun) historyBegin() int64 {
	begin := r.logClockNow().Add(-r.options.historyDuration).Unix()
	if r.options.historyDuration >= time.Minute {
		begin -= begin % 60 // align to a minute, so that a seed produces the same buckets in every run
	}
	return begin
}

// serverMeasurement is one measured number for one server, with its note.
type serverMeasurement struct {
	value     float64
	note      string
	isMissing bool
}

// reportComparison reports one measurement of the dmt build under test. For each other
// server, it also reports that server's value and the ratio of the two. The callback returns the
// measurement of r.servers[i].
func (r *fleetRun) reportComparison(name, unit string, read func(i int) serverMeasurement) {
	own := read(0)
	if !own.isMissing {
		r.reportResult(name, own.value, unit, "%s", own.note)
	}
	for i := 1; i < len(r.servers); i++ {
		other := read(i)
		if other.isMissing {
			continue
		}
		r.reportResult(name+r.resultSuffix(i), other.value, unit, "%s", other.note)
		if !own.isMissing && own.value > 0 {
			r.reportResult(name+"_ratio"+r.comparisonSuffix(i), other.value/own.value, "times",
				"%s / %s %s", formatResultValue(other.value), formatResultValue(own.value), unit)
		}
	}
}

// reportServerMemory reports a memory field of /proc/PID/status for each server.
func (r *fleetRun) reportServerMemory(name, field, note string) error {
	if !r.servers[0].hasProcessCounters {
		return nil
	}
	var kib []uint64
	for _, s := range r.servers {
		n, err := readProcField(fmt.Sprintf("/proc/%d/status", s.pid), field)
		if err != nil {
			return s.annotateError(err)
		}
		kib = append(kib, n)
	}
	r.reportComparison(name, "MiB", func(i int) serverMeasurement { return serverMeasurement{value: float64(kib[i]) / 1024, note: note} })
	return nil
}

// checkValueCount compares the number of values in each server with the number that was sent. A
// mismatch is an error only for the build under test.
func (r *fleetRun) checkValueCount(ctx context.Context) error {
	r.reportResult("values_sent", float64(r.sentDataManifest.Values), "values", "in %s points of %s, without the first scrape of each pod", cli.WithThousands(r.sentDataManifest.Points), r.sentDataManifest.Name)
	var failure error
	for i, s := range r.servers {
		if s.product() != productDMT {
			continue // it stores cumulative totals, so it has no comparable count
		}
		count, err := s.countValues(ctx, &r.sentDataManifest)
		if err == nil {
			note := "as sent"
			if count != r.sentDataManifest.Values {
				note, err = "NOT AS SENT", cli.Failuref("%s has %d values, but %d were sent", s.name, count, r.sentDataManifest.Values)
			}
			r.reportResult("values_counted"+r.resultSuffix(i), float64(count), "values", "%s", note)
		}
		if i == 0 {
			failure = err
		} else if err != nil {
			r.printProgress("%v", err)
		}
	}
	return failure
}

// resultSuffix ends the names of the results of r.servers[i].
func (r *fleetRun) resultSuffix(i int) string {
	if i == 0 {
		return ""
	}
	return cmp.Or(r.comparisonSuffix(i), "_base")
}

// comparisonSuffix ends the names of the results that compare r.servers[i] with the build under test.
func (r *fleetRun) comparisonSuffix(i int) string {
	if r.servers[i].product() == productVictoriaMetrics {
		return "_vm"
	}
	return ""
}

// countValues returns the number of values that the server has stored for the fleet.
func (s *measuredServer) countValues(ctx context.Context, m *fleetManifest) (total uint64, err error) {
	bounds := m.countBounds()
	for i := range len(bounds) - 1 {
		count, err := s.queryCount(ctx, &dmtv1.QueryRequest{Metric: m.Name + "{*}", From: bounds[i], To: bounds[i+1]})
		if err != nil {
			return 0, err
		}
		total += count
	}
	return total, nil
}

func (s *measuredServer) queryCount(ctx context.Context, query *dmtv1.QueryRequest) (count uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout())
	defer cancel()
	res, err := s.run.trackerClient(s.url).Query(ctx, query)
	if err != nil {
		return 0, s.annotateError(fmt.Errorf("count values: %w", err))
	}
	for _, result := range res.GetResults() {
		count += result.GetCount()
	}
	return count, nil
}

// reportDiskSpace stops the local members, which flushes their data, and measures their files.
func (r *fleetRun) reportDiskSpace(ctx context.Context) error {
	if r.localCluster == nil {
		return nil
	}
	points := float64(r.sentDataManifest.Points)
	var used, pages, directory []serverMeasurement
	for _, s := range r.servers {
		if s.product() != productDMT {
			size, note, err := s.peerStoredBytes(ctx)
			if err != nil {
				return err
			}
			pages = append(pages, serverMeasurement{value: float64(size) / points, note: note})
			used, directory = append(used, serverMeasurement{isMissing: true}), append(directory, serverMeasurement{isMissing: true})
			continue
		}
		m := s.cluster.members[0]
		if err := m.stop(); err != nil {
			return err
		}
		tables, err := storage.MeasureFile(m.stateFile())
		if err != nil {
			return err
		}
		_, all, err := s.cluster.diskBytes()
		if err != nil {
			return err
		}
		used = append(used, diskBytesPerPoint(tables, points, "keys and values", func(t storage.TableSpace) int64 { return t.UsedBytes }))
		pages = append(pages, diskBytesPerPoint(tables, points, "with page slack", func(t storage.TableSpace) int64 { return t.PageBytes }))
		directory = append(directory, serverMeasurement{value: float64(all) / points, note: cli.Size(all) + ", with free pages and the Raft log"})
	}
	r.reportComparison("stored_rows", "B/point", func(i int) serverMeasurement { return used[i] })
	r.reportComparison("stored_pages", "B/point", func(i int) serverMeasurement { return pages[i] })
	r.reportComparison("stored_directory", "B/point", func(i int) serverMeasurement { return directory[i] })
	return nil
}

// diskBytesPerPoint returns the total size of all tables divided by the number of points. The
// result's note lists the tables that make up at least 2 % of the total.
func diskBytesPerPoint(tables []storage.TableSpace, points float64, note string, size func(storage.TableSpace) int64) serverMeasurement {
	slices.SortFunc(tables, func(a, b storage.TableSpace) int { return cmp.Compare(size(b), size(a)) })
	var sum int64
	for _, t := range tables {
		sum += size(t)
	}
	var largest []string
	for _, t := range tables {
		if 50*size(t) >= sum {
			largest = append(largest, t.Name+" "+formatResultValue(float64(size(t))/points))
		}
	}
	return serverMeasurement{value: float64(sum) / points, note: note + ": " + strings.Join(largest, ", ")}
}

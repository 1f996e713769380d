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
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/bench/fleet"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/internal/loopback"
	"github.com/distributed-median-tracker/dmt/storage"
)

// The directory of --keep has the member under test, and these.
const (
	baselineDir  = "baseline"
	manifestFile = "fleet.json"
)

// manifest describes the data that a run has sent.
type manifest struct {
	fleet.Config
	fleet.Totals
	End int64 `json:"end"` // Unix time after the last scrape
}

// fleetRun is one run of the scenario fleet.
type fleetRun struct {
	*bench
	options  *fleetOptions
	subjects []*subject // the build under test, then the baseline if there is one
	sent     manifest
}

// startFleetMembers starts a cluster of one member for each build.
func (b *bench) startFleetMembers(ctx context.Context) error {
	o := &b.args.fleet
	dir, err := b.args.fleetDir()
	if err != nil {
		return err
	}
	b.local = &cluster{args: b.args, dir: dir, keep: o.keep+o.reuse != ""}
	if err := b.local.startAlone(ctx, ""); err != nil || o.baseline+o.prometheus == "" {
		return err
	}
	b.baseline = &cluster{args: b.args, dir: filepath.Join(dir, baselineDir), keep: b.local.keep}
	if o.prometheus != "" {
		if err := b.baseline.startPrometheus(ctx, o.prometheus); err != nil {
			return fmt.Errorf("--baseline-prometheus: %w", err)
		}
		return nil
	}
	if err := b.baseline.startAlone(ctx, o.baseline); err != nil {
		return fmt.Errorf("--baseline: %w", err)
	}
	return nil
}

// fleetDir returns the directory for the members: a new one, or that of --reuse.
func (a *options) fleetDir() (string, error) {
	o := &a.fleet
	switch {
	case o.reuse != "":
		if _, err := readManifest(o.reuse); err != nil {
			return "", err
		}
		if _, err := os.Stat(filepath.Join(o.reuse, baselineDir)); err != nil && o.baseline != "" {
			return "", cli.Usagef("--reuse: the run with --keep needs --baseline too: %v", err)
		}
		return o.reuse, nil
	case o.keep != "":
		entries, err := os.ReadDir(o.keep)
		if len(entries) > 0 {
			return "", cli.Usagef("--keep: %s is not empty; --reuse queries the data of an earlier run", o.keep)
		}
		if errors.Is(err, fs.ErrNotExist) {
			err = os.MkdirAll(o.keep, 0o750)
		}
		return o.keep, err
	}
	return os.MkdirTemp(a.dir, "dmt-bench-")
}

// startAlone starts the only member of a cluster. An empty binary is this program.
func (c *cluster) startAlone(ctx context.Context, binary string) error {
	addrs, err := loopback.FreeAddrs(1)
	if err != nil {
		return err
	}
	m := c.place(addrs[0])
	m.binary = binary
	if err := m.start(); err != nil {
		return err
	}
	return c.waitVoters(ctx, 1, max(patience, c.args.maxLoad))
}

func readManifest(dir string) (m manifest, err error) {
	path := filepath.Join(dir, manifestFile)
	text, err := fileops.ReadSmall(path, fileops.MaxSettingsBytes)
	if err != nil {
		return m, cli.Usagef("--reuse: needs the directory of a finished run with --keep: %v", err)
	}
	if err := json.Unmarshal(text, &m); err != nil {
		return m, cli.Usagef("--reuse: %s: %v", path, err)
	}
	if m.Name == "" || m.Series < fleet.SeriesPerPod || m.Pods < 1 || m.LifetimeSeconds < 1 || m.Points == 0 {
		return m, cli.Usagef("--reuse: %s does not describe a fleet", path)
	}
	return m, nil
}

func (m manifest) write(dir string) error {
	text, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, manifestFile), append(text, '\n'), 0o600)
}

// fleet sends a labelled fleet by remote write, and runs the queries of a dashboard. A failed
// query or a wrong count of the build under test fails the run, after all figures are reported.
func (b *bench) fleet(ctx context.Context) error {
	r := &fleetRun{bench: b, options: &b.args.fleet}
	if b.local == nil {
		r.subjects = []*subject{{bench: b, name: "the cluster", url: strings.TrimSuffix(b.url(b.args.Addrs[0]), "/")}}
	} else {
		r.subjects = []*subject{b.subjectOf("the member", b.local)}
	}
	if b.baseline != nil {
		r.subjects = append(r.subjects, b.subjectOf("the baseline", b.baseline))
	}
	if dir := b.args.cpuProfile; dir != "" {
		if err := os.MkdirAll(dir, 0o750); err != nil {
			return err
		}
	}
	if err := r.provideData(ctx); err != nil {
		return err
	}
	failed, err := r.runQueries(ctx)
	if err != nil {
		return err
	}
	if err := r.reportMemory("peak_resident", "VmHWM", "the most of the whole run, with mapped pages of files"); err != nil {
		return err
	}
	err = errors.Join(r.checkCount(ctx), r.reportSpace(ctx))
	if len(failed) > 0 {
		err = errors.Join(err, cli.Failuref("queries failed: %s", strings.Join(failed, ", ")))
	}
	return err
}

// provideData sends the fleet or finds it in --reuse, and waits until the members are idle.
func (r *fleetRun) provideData(ctx context.Context) (err error) {
	o := r.options
	if o.reuse != "" {
		if r.sent, err = readManifest(o.reuse); err != nil {
			return err
		}
		return r.settle(ctx)
	}
	c := o.config()
	c.Name, c.Seed, c.Begin = "http_seconds", r.args.seed, r.now().Add(-o.history).Unix()
	if o.history >= time.Minute {
		c.Begin -= c.Begin % 60 // so that a seed gives the same buckets in every run
	}
	if r.local == nil {
		c.Name = fmt.Sprintf("bench_%08x_seconds", rand.Uint32()) // the cluster has other data
	}
	r.sent = manifest{Config: c, End: c.Begin}
	if err := r.ingest(ctx, fleet.New(c)); err != nil || o.keep == "" {
		return err
	}
	return r.sent.write(o.keep)
}

// reading is the value of a figure for one subject.
type reading struct {
	value   float64
	note    string
	missing bool
}

// compare reports a figure of the build under test, of the baseline, and the ratio of the
// baseline to the build under test. read is called with the index of each subject.
func (r *fleetRun) compare(name, unit string, read func(i int) reading) {
	own := read(0)
	if !own.missing {
		r.report(name, own.value, unit, "%s", own.note)
	}
	if len(r.subjects) == 1 {
		return
	}
	base := read(1)
	if base.missing {
		return
	}
	r.report(name+"_base", base.value, unit, "%s", base.note)
	if !own.missing && own.value > 0 {
		r.report(name+"_ratio", base.value/own.value, "times", "%s / %s %s", figureText(base.value), figureText(own.value), unit)
	}
}

// reportMemory reports a field of /proc/PID/status.
func (r *fleetRun) reportMemory(name, field, note string) error {
	if !r.subjects[0].metered {
		return nil
	}
	var kib []uint64
	for _, s := range r.subjects {
		n, err := procField(fmt.Sprintf("/proc/%d/status", s.pid), field)
		if err != nil {
			return s.explain(err)
		}
		kib = append(kib, n)
	}
	r.compare(name, "MiB", func(i int) reading { return reading{value: float64(kib[i]) / 1024, note: note} })
	return nil
}

// checkCount compares the number of values in each subject with the number that was sent.
// Only the build under test must have it right.
func (r *fleetRun) checkCount(ctx context.Context) error {
	r.report("values_sent", float64(r.sent.Values), "values", "in %s points of %s, without the first scrape of each pod", cli.Grouped(r.sent.Points), r.sent.Name)
	var failure error
	for i, s := range r.subjects {
		if s.isPrometheus() {
			continue // it stores totals, not values
		}
		count, err := s.countValues(ctx, r.sent.Name)
		if err == nil {
			note := "as sent"
			if count != r.sent.Values {
				note, err = "NOT AS SENT", cli.Failuref("%s counts %d values, %d were sent", s.name, count, r.sent.Values)
			}
			r.report("values_counted"+subjectSuffix[i], float64(count), "values", "%s", note)
		}
		if i == 0 {
			failure = err
		} else if err != nil {
			r.say("%v", err)
		}
	}
	return failure
}

// subjectSuffix ends the name of a figure, by the index of its subject.
var subjectSuffix = [...]string{"", "_base"}

func (s *subject) countValues(ctx context.Context, name string) (count uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout())
	defer cancel()
	res, err := s.bench.tracker(s.url).Query(ctx, connect.NewRequest(&dmtv1.QueryRequest{Metric: name + "{*}"}))
	if err != nil {
		return 0, s.explain(fmt.Errorf("count values: %w", err))
	}
	for _, result := range res.Msg.GetResults() {
		count += result.GetCount()
	}
	return count, nil
}

// reportSpace stops the local members, which flushes them, and measures their files.
func (r *fleetRun) reportSpace(ctx context.Context) error {
	if r.local == nil {
		return nil
	}
	points := float64(r.sent.Points)
	var used, pages, directory []reading
	for _, s := range r.subjects {
		if s.isPrometheus() {
			size, err := s.snapshotBytes(ctx)
			if err != nil {
				return err
			}
			pages = append(pages, reading{value: float64(size) / points, note: "blocks of a snapshot, with their index"})
			used, directory = append(used, reading{missing: true}), append(directory, reading{missing: true})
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
		used = append(used, spacePerPoint(tables, points, "keys and values", func(t storage.TableSpace) int64 { return t.UsedBytes }))
		pages = append(pages, spacePerPoint(tables, points, "with page slack", func(t storage.TableSpace) int64 { return t.PageBytes }))
		directory = append(directory, reading{value: float64(all) / points, note: cli.Size(all) + ", with free pages and the Raft log"})
	}
	r.compare("stored_rows", "B/point", func(i int) reading { return used[i] })
	r.compare("stored_pages", "B/point", func(i int) reading { return pages[i] })
	r.compare("stored_directory", "B/point", func(i int) reading { return directory[i] })
	return nil
}

// spacePerPoint adds up all tables, and names those with at least a fiftieth of the sum.
func spacePerPoint(tables []storage.TableSpace, points float64, note string, size func(storage.TableSpace) int64) reading {
	slices.SortFunc(tables, func(a, b storage.TableSpace) int { return cmp.Compare(size(b), size(a)) })
	var sum int64
	for _, t := range tables {
		sum += size(t)
	}
	var largest []string
	for _, t := range tables {
		if 50*size(t) >= sum {
			largest = append(largest, t.Name+" "+figureText(float64(size(t))/points))
		}
	}
	return reading{value: float64(sum) / points, note: note + ": " + strings.Join(largest, ", ")}
}

package storage

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/query/usage"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// usageBudget bounds the reads of DB.Usage. Four times the budget halves the error.
type usageBudget struct {
	leaves    int // pages, which the strata share in proportion to their size
	minLeaves int // pages of each stratum, because growth rests on small strata
	lookups   int // archived metrics whose name is read
	chunks    int // chunks of the archive, per reported name; at least 2
}

var defaultUsageBudget = usageBudget{leaves: 2048, minLeaves: 64, lookups: 32768, chunks: 32}

// stratum is a range of keys that is sampled on its own.
type stratum struct {
	table    string
	from, to []byte
	model    *usage.Table // nil unless the rows are part of a forecast
	sample   *boltfile.Sample
}

// measureBytes adds the bytes and the growth of each name, and returns the forecast of the file or nil.
func (u *usedNames) measureBytes(ctx context.Context, budget usageBudget) (*usage.Forecast, error) {
	v := u.view
	if len(v.fileState.rolledUpUntil) == 0 { // the first flush creates the tables
		return nil, nil
	}

	models, err := v.modelRowTables()
	if err != nil {
		return nil, err
	}
	sampler, err := boltfile.NewSampler(v.tx, v.file.Disk, func() error { return v.checkAborted(ctx) })
	if err != nil {
		return nil, err
	}

	strata := listStrata(v.cluster.Tiers, models)
	population := 0.0
	for i := range strata {
		s := &strata[i]
		if s.sample, err = sampler.Choose(s.table, s.from, s.to, budget.leaves); err != nil {
			return nil, err
		}
		population += s.sample.Population()
	}

	leafCount := 0
	for _, s := range strata {
		sampler.Thin(s.sample, max(budget.minLeaves, int(float64(budget.leaves)*s.sample.Population()/population)))
		leafCount += s.sample.Len()
	}

	a := &byteAttributor{usedNames: u, lookupsPerLeaf: max(1, budget.lookups/leafCount), random: rand.New(rand.NewPCG(1, 2))}
	if models != nil {
		a.forecast = new(usage.Forecast)
	}
	for _, s := range strata {
		err := sampler.Read(s.sample, func(elements []boltfile.Element) error { return a.addLeaf(s, elements) })
		if err != nil {
			return nil, err
		}
	}
	return a.forecast, nil
}

// listStrata divides the tables whose records belong to a name. In a table with a model, the rows that
// expire within a day and those that give the rate are strata of their own.
func listStrata(tiers window.Tiers, models map[string]*usage.Table) (strata []stratum) {
	tables := []string{rows.TableMetrics, rows.TableSeries, rows.TableTotals, rows.TableLiveness, rows.TableGaps, rows.TableMarks, rows.TableLayouts}
	tables = append(tables, archive.TablesOfNames()...)
	for _, tier := range tiers {
		tables = append(tables, rows.TierTables(tier.Width)...)
	}

	for _, table := range tables {
		var starts []int64
		model := models[table]
		if model != nil && model.Retention > 0 {
			starts = append(starts, model.Now+usage.Day-model.Retention)
		}
		if model != nil && !model.Measured.Empty() {
			starts = append(starts, model.Measured.From)
		}
		slices.Sort(starts)

		var from []byte
		for _, start := range starts {
			to := rows.Key{Start: start}.Append(nil)
			strata = append(strata, stratum{table: table, from: from, to: to, model: model})
			from = to
		}
		strata = append(strata, stratum{table: table, from: from, model: model})
	}
	return strata
}

// byteAttributor adds sampled pages to the names that their records belong to.
type byteAttributor struct {
	*usedNames
	forecast       *usage.Forecast
	lookupsPerLeaf int
	random         *rand.Rand

	shares []metricShare // of the current page
}

// metricShare is the part of the file that adjacent records of one metric represent.
type metricShare struct {
	metric uint32
	start  int64 // of sketch rows
	bytes  float64
}

func (a *byteAttributor) addLeaf(s stratum, elements []boltfile.Element) error {
	a.shares = a.shares[:0]
	for _, e := range elements {
		if err := a.addElement(s.table, e); err != nil {
			return newDamagedError(s.table, "key "+rows.KeyText(e.Key), err)
		}
	}

	var archived []metricShare
	for _, share := range a.shares {
		if name, ok := a.residentName(share.metric); ok {
			a.credit(name, s.model, share)
		} else {
			archived = append(archived, share)
		}
	}

	for _, share := range thinShares(archived, a.lookupsPerLeaf, a.random) {
		m, err := a.view.loadArchivedMetric(share.metric)
		if err != nil {
			return err
		}
		a.credit(cmp.Or(a.byFamilyID[share.metric], window.Metric(m.name).Name()), s.model, share)
	}
	return nil
}

// addElement appends the shares of an element. It credits a checkpoint at once, because that has no metric.
func (a *byteAttributor) addElement(table string, e boltfile.Element) error {
	if rows.InBlocks(table) {
		records, err := rows.RecordSizes(table, e.Key, e.Value)
		for _, r := range records {
			a.addRecord(table, r.Key, e.Bytes*r.Share)
		}
		return err
	}

	if _, err := rows.VerifyChecksum(table, e.Key, e.Value); err != nil {
		return err
	}
	switch table {
	case rows.TableMarks, rows.TableLayouts:
		a.creditMark(e)
	case rows.TableLiveness:
		key, err := rows.ParseLivenessKey(e.Key)
		a.addShare(metricShare{metric: key.Metric, bytes: e.Bytes})
		return err
	default: // the other keys begin with the number of a metric or total
		if len(e.Key) < 4 {
			return fmt.Errorf("key has only %d bytes", len(e.Key))
		}
		a.addShare(metricShare{metric: binary.BigEndian.Uint32(e.Key), bytes: e.Bytes})
	}
	return nil
}

func (a *byteAttributor) addRecord(table string, k rows.Key, bytes float64) {
	switch {
	case rows.HoldsSketches(table):
		a.addShare(metricShare{k.Metric, k.Start, bytes})
	case table == rows.TableSeries:
		a.addShare(metricShare{metric: uint32(k.Start), bytes: bytes})
	default:
		if number, ok := archive.MetricOf(table, k); ok {
			a.addShare(metricShare{metric: number, bytes: bytes})
		}
	}
}

func (a *byteAttributor) addShare(s metricShare) {
	last := len(a.shares) - 1
	if last >= 0 && a.shares[last].metric == s.metric && a.shares[last].start == s.start {
		a.shares[last].bytes += s.bytes
		return
	}
	a.shares = append(a.shares, s)
}

func (a *byteAttributor) creditMark(e boltfile.Element) {
	if len(e.Key) != len(marks.Key{}) { // a shared list of bucket edges
		return
	}

	a.view.headLock.Lock()
	origin := a.marks.OriginOf(marks.Key(e.Key))
	a.view.headLock.Unlock()

	if n := a.nameOfStream(origin); n != nil {
		n.bytes += e.Bytes
	}
}

// residentName returns the name of a resident metric or a total.
func (a *byteAttributor) residentName(number uint32) (name string, ok bool) {
	c := a.view.catalogue
	if number >= rows.FirstTotal {
		if m := c.metricByNumber(number); m != nil {
			return m.asTotal.totalSet.family.name, true
		}
	}
	if m := c.residentByNumber(a.view.residents, number); m != nil {
		return window.Metric(m.name).Name(), true
	}
	return "", false
}

func (a *byteAttributor) credit(name string, model *usage.Table, share metricShare) {
	n := a.ensureName(name)
	n.bytes += share.bytes
	if model != nil {
		cohort := usage.Cohort{Table: model, Start: share.start, MaxAge: n.maxAgeSeconds}
		n.growthBytes += share.bytes * cohort.Growth(usage.Day)
		a.forecast.Add(cohort, share.bytes)
	}
}

// thinShares returns at most limit shares with the same sum of bytes. Each is drawn from an equal part of
// that sum, with a probability in proportion to its size.
func thinShares(shares []metricShare, limit int, random *rand.Rand) []metricShare {
	if len(shares) <= limit {
		return shares
	}

	stride := 0.0
	for _, s := range shares {
		stride += s.bytes / float64(limit)
	}

	kept := make([]metricShare, limit)
	at, end := 0, shares[0].bytes
	for i := range kept {
		point := (float64(i) + random.Float64()) * stride
		for end < point && at < len(shares)-1 {
			at++
			end += shares[at].bytes
		}
		kept[i] = metricShare{shares[at].metric, shares[at].start, stride}
	}
	return kept
}

package coverage

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// settleSeconds is how long before the present a survey ends. Later scrapes may still be in the
	// sender's queue or in assembly.
	settleSeconds = 30

	// lookbackSeconds is the default age up to which Prometheus selects a sample.
	lookbackSeconds = 300

	// Scrape intervals are clamped to this range. Liveness resolves no shorter ones, and bridges no
	// longer ones.
	minIntervalSeconds = 10
	maxIntervalSeconds = 120

	// maxSeries is the number of series from which a survey compares only targets. A larger value
	// needs more memory, about 2 KiB for each series while the survey runs.
	maxSeries = 50_000
)

// survey is the difference between the sources for all series of a name. Only lag is mutable.
type survey struct {
	from, until int64 // the first and last step; the state at until is taken to continue
	byTarget    bool
	keepsLabel  func(name string) bool // the series lack all other labels

	missing    seriesBySpan
	own        seriesBySpan
	excluded   seriesBySpan
	upstream   spanset.Set
	targets    map[string]target // by node
	isMirrored map[string]bool   // by node: dmt has its series from the upstream, and nothing more

	partialErr error // the first partial response, which may have hidden a difference

	answers     map[questionKey]datedAnswer // for the next survey
	questionErr error                       // the first failure of a question
	lag         *lagAnswers

	external map[string]string
	dropped  map[string]bool
	varying  map[string]bool
}

// sizeBytes estimates the memory of a cache entry. s may be nil.
func (s *survey) sizeBytes() int {
	const (
		entryBytes  = 2048
		nodeBytes   = 128
		answerBytes = 56
	)
	if s == nil {
		return entryBytes
	}

	seriesBytes := s.missing.sizeBytes() + s.own.sizeBytes() + s.excluded.sizeBytes()
	return entryBytes + seriesBytes + nodeBytes*(len(s.targets)+len(s.isMirrored)) + answerBytes*len(s.answers)
}

// scrapedSeries is a series of the upstream. Between two steps, it is unknown when it began or ended.
type scrapedSeries struct {
	labels   labels.Labels
	identity labels.Labels // selects it in the upstream
	job      *job

	sampled  spanset.Set // times that are known to hold a scrape
	likely   spanset.Set // between the scrapes of neighbouring steps
	possible spanset.Set

	listed []window.Span // steps; set only by listShortSeries
}

// storedSeries is a series of dmt.
type storedSeries struct {
	labels labels.Labels
	live   spanset.Set
}

// surveyor collects the series of both sources. compare.go turns them into a survey.
type surveyor struct {
	*survey
	entryKey
	cache        *Cache
	configured   map[string]string // the upstream's external labels
	isPrometheus bool              // the upstream skips the samples between the steps of a range query

	scraped    map[string]*scrapedSeries // by labels
	jobs       map[string]*job
	stored     []storedSeries
	ambiguous  []storedSeries // series that match an upstream series as well as its partner does
	doubts     map[questionKey]*doubt
	unproven   []storedSeries // own times that may be gaps which storage has closed
	exclusions []exclusion
	// exclusionsByKey has their positions, by exclusion.keys.
	exclusionsByKey map[string][]int
	storedNames     []string // with the resource prefix
	sharedNames     []string // sorted names of the labels by which series are paired
}

func (c *Cache) takeSurvey(
	key entryKey,
	exclusions []storage.Ruling,
	now time.Time,
	byTarget bool,
	answers map[questionKey]datedAnswer,
) (*survey, error) {
	config := c.upstream.readConfig(c.ctx, now)
	until := now.Unix() - settleSeconds
	s := &surveyor{
		survey: &survey{
			from:       until - key.steps*key.stepSeconds,
			until:      until,
			byTarget:   byTarget,
			missing:    seriesBySpan{},
			own:        seriesBySpan{},
			excluded:   seriesBySpan{},
			targets:    map[string]target{},
			isMirrored: map[string]bool{},
			answers:    map[questionKey]datedAnswer{},
			lag:        newLagAnswers(),
			external:   map[string]string{},
			dropped:    map[string]bool{},
			varying:    map[string]bool{},
		},
		entryKey:     key,
		cache:        c,
		configured:   config.ExternalLabels,
		isPrometheus: config.EvaluationInterval != "",
		scraped:      map[string]*scrapedSeries{},
		jobs:         map[string]*job{},
		doubts:       map[questionKey]*doubt{},
	}

	span := window.Span{
		From: s.from - lookbackSeconds,
		To:   now.Unix() + settleSeconds,
	}
	if err := s.readUpstream(span); err != nil {
		return nil, err
	}
	if err := s.readStore(span); err != nil {
		return nil, err
	}

	if err := s.readExclusions(exclusions, span); err != nil {
		return nil, err
	}

	s.narrowIdentities()
	pairs := s.pairSeries()
	if err := s.locateJobs(); err != nil {
		return nil, err
	}
	if err := s.locateShortSeries(pairs); err != nil {
		return nil, err
	}
	if err := s.readIntervals(); err != nil {
		return nil, err
	}

	// The series that were found meanwhile may reveal further names.
	if err := s.readExclusions(exclusions, span); err != nil {
		return nil, err
	}
	s.compare(pairs)
	s.resolveDoubts(answers)
	if err := s.resolveUnproven(); err != nil {
		return nil, err
	}
	s.findMirroredNodes(pairs)
	return s.survey, nil
}

// acceptPartial continues the survey after a partial response, and records it for the reports. An upstream
// may warn for days, and a survey of the data that it still has is better than none.
func (s *surveyor) acceptPartial(err error) error {
	if errors.Is(err, ErrPartial) {
		s.partialErr = cmp.Or(s.partialErr, err)
		return nil
	}
	return err
}

// readScrapeAges returns the time since each series' last scrape, at from and at every step up to and
// including until. With groupBy, it returns the shortest time of each group.
func (s *surveyor) readScrapeAges(selector string, groupBy []string, from, until, step int64) ([]sampledSeries, error) {
	ages := func(offsetSeconds int64) string {
		age := fmt.Sprintf("time() - timestamp(%s)", selector)
		if offsetSeconds > 0 {
			age = fmt.Sprintf("time() - %d - timestamp(%s offset %[1]ds)", offsetSeconds, selector)
		}

		recent := fmt.Sprintf("%s < %d", age, lookbackSeconds)
		if groupBy == nil {
			return recent
		}
		return fmt.Sprintf("min by (%s) (%s)", strings.Join(groupBy, ","), recent)
	}

	list, err := s.tryRange(ages(0), from, until, step)
	if !errors.Is(err, errNeedsSparse) {
		return list, err
	}

	limit := maxSeries
	if s.byTarget {
		limit = maxTargets
	}
	return s.cache.upstream.sampleSparsely(s.cache.ctx, ages, from, until, step, limit)
}

// scrapeTime converts a point of readScrapeAges. Ingestion dates a scrape just before its timestamp.
func scrapeTime(p model.SamplePair) int64 {
	ageMs := int64(p.Value*1000 + 0.5)
	ageMs = min(max(0, ageMs), lookbackSeconds*1000)
	scrapedAtMs := int64(p.Timestamp) - ageMs
	return (scrapedAtMs - 1) / 1000
}

// readUpstream reads the time of each series' last scrape before each step, which is far cheaper for
// the upstream than reading all samples. A listing adds the series that lived between two steps.
func (s *surveyor) readUpstream(span window.Span) error {
	c := s.cache
	merged := c.rules.MergeRules.LabelsOf(s.Stored)
	removed := slices.Concat(merged, c.rules.ReplicaLabels, []string{"__name__", "le"})

	var kept []string // nil keeps all labels that are not removed
	var groupBy []string
	if s.byTarget {
		kept = []string{jobLabel, instanceLabel, c.rules.NodeLabel, NodeLabel}
		kept = slices.AppendSeq(kept, maps.Keys(s.configured))
		groupBy = slices.Concat(kept, merged)
	}
	s.keepsLabel = func(name string) bool {
		if slices.Contains(removed, name) {
			return false
		}
		return kept == nil || slices.Contains(kept, name)
	}

	list, err := s.readScrapeAges(s.selector(), groupBy, s.from, s.until, s.stepSeconds)
	if err := s.acceptPartial(err); err != nil {
		return err
	}
	for _, sampled := range list {
		s.addSamples(sampled)
	}
	if s.byTarget {
		return nil
	}

	listed, err := c.upstream.listSeries(c.ctx, s.selector(), span)
	if len(listed) > maxSeries {
		return ErrTooLarge
	}
	// A listing has no term that must have a result, but it must have the series that were just sampled.
	if err == nil && len(listed) == 0 && len(list) > 0 {
		err = fmt.Errorf("%w: it lists no series of %s, although it has samples", ErrPartial, s.Upstream)
	}
	for _, metric := range listed {
		s.findOrAddScraped(metric)
	}

	if len(s.scraped) == 0 {
		// All of dmt's series are its own, so there is no need to tell them apart.
		s.keepsLabel = func(string) bool { return false }
	}
	return s.acceptPartial(err)
}

func (s *surveyor) addSamples(sampled sampledSeries) {
	series := s.findOrAddScraped(sampled.Metric)
	step := s.stepSeconds

	var previous, runStart int64
	for i, p := range sampled.Values {
		at := p.Timestamp.Unix()
		scrapedAt := scrapeTime(p)
		series.job.isSampled[at] = true

		if i == 0 || at-previous > 2*step { // one absence may be a single failed scrape
			runStart = scrapedAt
		}
		previous = at
		scrape := window.Span{From: scrapedAt, To: scrapedAt + 1}
		series.sampled = spanset.Add(series.sampled, scrape)
		series.job.sampled = spanset.Add(series.job.sampled, scrape)
		series.likely = spanset.Add(series.likely, window.Span{From: runStart, To: scrapedAt + 1})

		possible := window.Span{From: at - step, To: at + step}
		if possible.To > s.until {
			possible.To = window.MaxTime
		}
		series.possible = spanset.Add(series.possible, possible)
	}
}

// findOrAddScraped maps the labels of an upstream series as remote write and ingestion do.
func (s *surveyor) findOrAddScraped(metric map[string]string) *scrapedSeries {
	rules := &s.cache.rules
	mapped := make(map[string]string, len(metric)+len(s.configured)+1)
	identity := labels.NewBuilder(labels.EmptyLabels())
	for name, value := range metric {
		if name == "__name__" || name == "le" || slices.Contains(rules.ReplicaLabels, name) {
			continue
		}

		stored, _ := intake.LabelName(name) // ingestion rejects a series with an invalid name
		if s.keepsLabel(stored) {
			mapped[stored] = intake.RepairLabelValue(value)
			identity.Set(name, value)
		} else {
			s.dropped[name] = true
		}
	}

	// Remote write adds an external label only to the series that lack it.
	for name, value := range s.configured {
		if mapped[name] == "" && value != "" && s.keepsLabel(name) {
			mapped[name] = value
			s.external[name] = value
		}
	}

	node := cmp.Or(metric[rules.NodeLabel], s.configured[rules.NodeLabel], metric[instanceLabel])
	if node != "" {
		mapped[NodeLabel] = intake.RepairLabelValue(node)
	}
	if rules.NodeLabel != instanceLabel && cmp.Or(metric[rules.NodeLabel], s.configured[rules.NodeLabel]) != "" {
		identity.Del(instanceLabel) // a node may change its instance
	}
	delete(mapped, instanceLabel)
	delete(mapped, rules.NodeLabel)

	l := labels.FromMap(mapped)
	key := string(l.Bytes(nil))
	if s.scraped[key] == nil {
		s.scraped[key] = &scrapedSeries{
			labels:   l,
			identity: identity.Labels(),
			job:      s.findOrAddJob(metric[jobLabel]),
		}
	}
	return s.scraped[key]
}

// narrowIdentities adds an empty value for each label that only other series of the job have. An identity
// would otherwise select those series too.
func (s *surveyor) narrowIdentities() {
	namesByJob := make(map[*job][]string)
	for _, series := range s.scraped {
		series.identity.Range(func(l labels.Label) {
			// Series with and without one of these labels may be the same series in dmt.
			isOptional := l.Name == instanceLabel || l.Name == s.cache.rules.NodeLabel || s.configured[l.Name] != ""
			if !isOptional && !slices.Contains(namesByJob[series.job], l.Name) {
				namesByJob[series.job] = append(namesByJob[series.job], l.Name)
			}
		})
	}

	for _, series := range s.scraped {
		values := series.identity.Map()
		for _, name := range namesByJob[series.job] {
			values[name] = series.identity.Get(name)
		}
		series.identity = labels.FromMap(values)
	}
}

func (s *surveyor) readStore(span window.Span) (err error) {
	c := s.cache
	f := storage.Filter{Names: []string{s.Stored}, Span: span}
	s.storedNames, err = c.store.LabelNames(c.ctx, f)
	if err != nil {
		return err
	}

	recent, err := c.store.LiveUntil(c.ctx, storage.Filter{Names: f.Names}, s.until)
	if err != nil {
		return err
	}
	for node := range recent {
		s.targets[node] = target{} // comparePair sets it for the upstream's nodes
	}

	var groupBy []string
	for _, name := range s.storedNames {
		name = strings.TrimPrefix(name, window.ResourcePrefix)
		if s.keepsLabel(name) && !slices.Contains(groupBy, name) {
			groupBy = append(groupBy, name)
		}
	}
	groups, err := c.store.LiveGroups(c.ctx, f, groupBy, s.keepsLabel(NodeLabel))
	if _, tooMany := errors.AsType[*window.InputError](err); tooMany {
		return ErrTooLarge
	}
	if len(groups) > maxSeries && !s.byTarget {
		return ErrTooLarge
	}

	b := labels.NewBuilder(labels.EmptyLabels())
	for _, g := range groups {
		b.Reset(labels.EmptyLabels())
		for _, l := range g.Labels {
			b.Set(l.Name, l.Value)
		}
		b.Set(NodeLabel, g.Node)
		s.stored = append(s.stored, storedSeries{labels: b.Labels(), live: g.Spans})
	}
	return err
}

// locateShortSeries finds the times of the series that dmt lacks, and that no step has sampled.
func (s *surveyor) locateShortSeries(pairs map[string]*pair) error {
	isShort := make(map[*scrapedSeries]bool)
	var nodes []string
	for _, p := range pairs {
		for _, series := range p.scraped {
			if len(p.stored) == 0 && len(series.likely) == 0 {
				isShort[series] = true
				nodes = append(nodes, series.labels.Get(NodeLabel))
			}
		}
	}

	step := s.stepSeconds
	matchers := splitMatcher(s.cache.rules.NodeLabel, nodes)
	for _, onNodes := range matchers {
		counts := fmt.Sprintf("count_over_time(%s[%ds])", s.selector(onNodes), step)
		list, err := s.tryRange(counts, s.from+step, s.until, step)
		if errors.Is(err, errNeedsSparse) {
			return s.listShortSeries(isShort, matchers)
		}
		if err := s.acceptPartial(err); err != nil {
			return err
		}

		for _, sampled := range list {
			series := s.findOrAddScraped(sampled.Metric)
			if !isShort[series] {
				continue
			}

			for _, p := range sampled.Values {
				at := p.Timestamp.Unix()
				series.likely = spanset.Add(series.likely, window.Span{From: at - step, To: at})
			}
			series.sampled = series.likely
			series.possible = series.likely
		}
	}
	return nil
}

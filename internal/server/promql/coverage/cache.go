package coverage

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/storage"
)

// level is the resolution of a survey. All surveys end at the present.
type level struct {
	stepSeconds int64
	steps       int64
	refresh     time.Duration
}

// levels reach back 90 minutes, 26 hours, 16 days and 400 days. More steps would place the differences
// more exactly, and cost both servers more.
var levels = [...]level{
	{stepSeconds: 300, steps: 18, refresh: time.Minute},
	{stepSeconds: 3600, steps: 26, refresh: 10 * time.Minute},
	{stepSeconds: 12 * 3600, steps: 32, refresh: time.Hour},
	{stepSeconds: 10 * 86400, steps: 40, refresh: 6 * time.Hour},
}

const (
	// A survey is refreshed in the background. Only after maxAgeFactor times its level's refresh does
	// a query wait for the next one.
	maxAgeFactor = 10

	// restFactor spaces slow surveys, so that one of them runs for at most 1/restFactor of the time.
	restFactor = 200

	// minAge is the age up to which a survey satisfies Request.Fresh.
	minAge = 5 * time.Second

	// A query waits until a survey has run for shortWait. It waits up to longWait if it has no survey
	// and needs the upstream anyway. Shorter waits give more presumed results after a restart.
	shortWait = 3 * time.Second
	longWait  = 10 * time.Second

	// maxRunningSurveys leaves most of the upstream client's slots to queries.
	maxRunningSurveys = 4

	// maxCacheBytes bounds the surveys. Beyond it, the least recently used ones are evicted.
	maxCacheBytes = 64 << 20
)

var errPending = errors.New("the upstream Prometheus has not listed its series yet")

// Cache holds the surveys of the names that queries have used. It is safe for concurrent use.
type Cache struct {
	store Store
	*surveySet
}

// surveySet is the state that a Cache shares with the results of its WithStore.
type surveySet struct {
	upstream prober
	rules    remotewrite.Options

	ctx     context.Context // ends at Close
	cancel  context.CancelFunc
	slots   chan struct{}
	running sync.WaitGroup

	mu        sync.Mutex // guards the fields below, and all entries
	entries   map[entryKey]*entry
	sizeBytes int
}

type entryKey struct {
	Name
	level
}

type entry struct {
	survey     *survey // the last success, or nil
	exclusions []storage.Ruling
	keptFrom   int64 // dmt's retention cutoff when the entry was created
	sizeBytes  int
	usedAt     time.Time

	// These fields describe the last attempt.
	triedAt   time.Time // by the member's clock
	startedAt time.Time
	done      chan struct{} // nil once it has ended
	took      time.Duration
	err       error
}

// hasExpired reports whether the retention cutoff has advanced within the time of the survey. Less than
// the level's refresh does not count, or a cutoff that moves with every bucket would void every survey.
func (e *entry) hasExpired(keptFrom int64, l level) bool {
	return e.survey != nil && keptFrom > max(e.keptFrom, e.survey.from)+int64(l.refresh.Seconds())
}

// NewCache returns an empty cache. The rules are those by which dmt ingests remote write.
func NewCache(store Store, api API, rules remotewrite.Options) *Cache {
	ctx, cancel := context.WithCancel(context.Background())
	return &Cache{
		store: store,
		surveySet: &surveySet{
			upstream: prober{call: api},
			rules:    rules.WithDefaults(),
			ctx:      ctx,
			cancel:   cancel,
			slots:    make(chan struct{}, maxRunningSurveys),
			entries:  make(map[entryKey]*entry),
		},
	}
}

// WithStore returns a Cache with the same surveys, which reads the same data through another store. That
// includes the surveys that its calls start, which outlast them.
func (c *Cache) WithStore(store Store) *Cache {
	return &Cache{store: store, surveySet: c.surveySet}
}

// Close ends the running surveys and waits for them. It does nothing on a nil Cache.
func (c *Cache) Close() {
	if c == nil {
		return
	}

	// refresh starts surveys under the lock, so none can start after this.
	c.mu.Lock()
	c.cancel()
	c.mu.Unlock()

	c.running.Wait()
}

// surveysFor returns the surveys that reach back to the requested time, finest first. The list ends
// before the first one that is unavailable. The error is that of a failed or unfinished attempt.
func (c *Cache) surveysFor(ctx context.Context, req Request) (surveys []*survey, err error) {
	exclusions, err := c.store.Exclusions(ctx, req.Stored)
	if err != nil {
		return nil, err
	}

	ctx, cancel := withShareOfDeadline(ctx)
	defer cancel()

	keptFrom := c.store.KeptFromOf(req.Stored)
	for _, l := range levels {
		e, done, wait := c.refresh(entryKey{req.Name, l}, req, exclusions, keptFrom)
		if wait > 0 {
			select {
			case <-done:
			case <-time.After(wait):
			case <-ctx.Done():
			}
		}

		c.mu.Lock()
		s := e.survey
		err = cmp.Or(err, e.err)
		c.mu.Unlock()
		if s == nil {
			return surveys, cmp.Or(err, errPending)
		}

		surveys = append(surveys, s)
		if s.from <= req.Filter.Span.From {
			break
		}
	}
	return surveys, err
}

// withShareOfDeadline limits a wait for the upstream, so that most of the time is left to the query.
func withShareOfDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithTimeout(ctx, time.Until(deadline)/4)
	}
	return context.WithCancel(ctx)
}

// refresh starts a survey if one is due, and returns how long the request should wait for it.
func (c *Cache) refresh(
	key entryKey,
	req Request,
	exclusions []storage.Ruling,
	keptFrom int64,
) (e *entry, done <-chan struct{}, wait time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()

	// A survey is void once the deletes and quarantines have changed, or some of its time has expired.
	e = c.entries[key]
	if e == nil || !reflect.DeepEqual(e.exclusions, exclusions) || e.hasExpired(keptFrom, key.level) {
		c.remove(key)
		e = &entry{exclusions: exclusions, keptFrom: keptFrom}
		c.entries[key] = e
	}
	e.usedAt = req.Now

	maxAge := maxAgeFactor * key.refresh
	hasFailed := e.err != nil
	interval := key.refresh
	if req.Fresh || hasFailed {
		interval = minAge
	} else if e.survey != nil && e.survey.partialErr != nil {
		interval = levels[0].refresh // a coarse level would outlast the upstream's fault by hours
	}
	rest := min(restFactor*e.took, maxAge/2)
	interval = max(interval, rest)
	if hasFailed {
		interval = min(interval, key.refresh)
	} else if req.hasNewNodes && key.level == levels[0] {
		interval = 0
	}

	isDue := req.Now.Sub(e.triedAt).Abs() >= interval
	if isDue && e.done == nil && c.ctx.Err() == nil {
		e.triedAt = req.Now
		e.startedAt = time.Now()
		e.done = make(chan struct{})

		previous := cmp.Or(e.survey, new(survey))
		c.running.Go(func() {
			c.runSurvey(key, e, req.Now, previous)
		})
	}

	switch {
	case e.done == nil:
		// No survey is running.
	case hasFailed && e.took >= shortWait:
		// Do not wait again for an upstream that hangs.
	case e.survey == nil && req.Fresh:
		wait = longWait
	case e.survey == nil || req.Fresh:
		wait = shortWait
	case req.Now.Sub(time.Unix(e.survey.until, 0)) > maxAge:
		wait = shortWait
	}
	return e, e.done, wait - time.Since(e.startedAt)
}

func (c *Cache) runSurvey(key entryKey, e *entry, now time.Time, previous *survey) {
	c.slots <- struct{}{}
	began := time.Now()
	s, err := c.takeSurvey(key, e.exclusions, now, previous.byTarget, previous.answers)
	if errors.Is(err, ErrTooLarge) && !previous.byTarget {
		s, err = c.takeSurvey(key, e.exclusions, now, true, nil)
	}
	<-c.slots

	c.mu.Lock()
	defer c.mu.Unlock()

	close(e.done)
	e.done = nil
	e.took = time.Since(began)
	if errors.Is(err, ErrHanging) {
		e.took = 0 // the next attempt costs nothing until the upstream is back, so it needs no rest
	}
	e.err = err
	if err == nil {
		e.survey = s
	}
	if c.entries[key] != e {
		return // it was evicted or replaced meanwhile
	}

	size := e.survey.sizeBytes()
	c.sizeBytes += size - e.sizeBytes
	e.sizeBytes = size
	if c.sizeBytes <= maxCacheBytes {
		return
	}

	// Evict more than needed, so that the next survey need not sort the entries again.
	byUse := func(a, b entryKey) int {
		return c.entries[a].usedAt.Compare(c.entries[b].usedAt)
	}
	for _, k := range slices.SortedFunc(maps.Keys(c.entries), byUse) {
		if k != key && c.sizeBytes > maxCacheBytes*7/8 {
			c.remove(k)
		}
	}
}

// remove evicts an entry, if it exists. c.mu is held.
func (c *Cache) remove(key entryKey) {
	if e := c.entries[key]; e != nil {
		c.sizeBytes -= e.sizeBytes
		delete(c.entries, key)
	}
}

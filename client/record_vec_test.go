package client

import (
	"errors"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestVec_ReturnsTheHandlesOfMetric(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, _ := newTestClient(t, Options{})
		rec := c.Recorder("n", RecorderOptions{})

		// The caller reuses one slice for the names and all values.
		buffer := []string{"route", "code"}
		vec := rec.Vec("m", buffer...)
		f := func(route, code, want string) {
			t.Helper()
			buffer[0], buffer[1] = route, code
			if got := vec.With(buffer...); got != rec.Metric(want) {
				t.Errorf("With(%q) is a handle of %s, want that of %s", buffer, got.metric, want)
			}
		}

		for range 2 {
			f("a", "b", `m{code="b",route="a"}`)
			f("b", "a", `m{code="a",route="b"}`)
			f("ab", "", `m{code="",route="ab"}`)
			f(`"}`, "\xff", `m{code="�",route="\"}"}`)
		}
		if got := rec.Vec("m").With(); got != rec.Metric("m") {
			t.Errorf("With() is a handle of %s, want that of m", got.metric)
		}
		mustClose(t, c)
	})
}

func TestVec_KnownValuesDoNotAllocate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, _ := newTestClient(t, Options{})
		vec := c.Recorder("n", RecorderOptions{}).Vec("m", "route", "code")

		// These values are truncated to the same one, and must leave room for others.
		long := strings.Repeat("x", window.MaxLabelValueBytes)
		for i := range 2 * maxVecAliases {
			vec.With(long+strconv.Itoa(i), "200")
		}

		if got := testing.AllocsPerRun(100, func() { vec.With(long, "200").AddInt(1) }); got != 0 {
			t.Errorf("With and AddInt allocate %v times, want 0", got)
		}
		mustClose(t, c)
	})
}

func TestVec_OverflowsWithBoundedMemory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const limit, paths, goroutines = 3, 2 * maxVecAliases, 4
		c, f, _ := newTestClient(t, Options{MaxMetrics: limit})
		rec := c.Recorder("n", RecorderOptions{})
		vec := rec.Vec("m", "path")

		var wg sync.WaitGroup
		for range goroutines {
			wg.Go(func() {
				for i := range paths {
					vec.With(strconv.Itoa(i)).AddInt(1)
				}
			})
		}
		wg.Wait()
		flush(t, rec)

		for metric, want := range map[string]uint64{`m{path="2"}`: goroutines, `m{overflow="true"}`: goroutines * (paths - limit)} {
			if got := f.valueCount(metric); got != want {
				t.Errorf("%s has %d values, want %d", metric, got, want)
			}
		}
		if got, want := len(vec.entryByHash)+len(vec.overflowByHash), limit+1+maxVecAliases; got != want {
			t.Errorf("%d combinations are cached, want %d", got, want)
		}

		vec = rec.Vec("m", "path")
		vec.With(strings.Repeat("x", window.MaxMetricBytes+1))
		if len(vec.entryByHash)+len(vec.overflowByHash) != 0 {
			t.Error("an overlong value is cached, want none")
		}
		mustClose(t, c)
	})
}

func TestVec_ReportsWrongUseAsLostValues(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, _ := newTestClient(t, Options{})
		f := func(name string, labelNames []string, values ...string) {
			t.Helper()
			rec := c.Recorder("n", RecorderOptions{})
			rec.Vec(name, labelNames...).With(values...).AddIntN(1, 2)

			err := rec.Flush(t.Context())
			if e, ok := errors.AsType[*RefusedError](err); !ok || e.Reason != ReasonBadMetric || e.Values != 2 {
				t.Errorf("Flush after Vec(%q, %q).With(%q) = %v, want 2 values lost as %s", name, labelNames, values, err, ReasonBadMetric)
			}
		}

		f("m", []string{"a"})
		f("m", []string{"a"}, "1", "2")
		f("m", []string{"a", "a"}, "1", "2")
		f("m", []string{"a b"}, "1")
		f("", nil)
		f(`m{b="2"}`, []string{"a"}, "1")

		vec := c.Recorder("n", RecorderOptions{}).Vec("m", "a")
		vec.With("known")
		mustClose(t, c)
		for _, value := range []string{"known", "new"} {
			if err := vec.With(value).Add(1); !errors.Is(err, ErrClosed) {
				t.Errorf("With(%q).Add after Close = %v, want %v", value, err, ErrClosed)
			}
		}
	})
}

package archive

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// randomMetric returns a metric of "lat", or rarely of "rpc". Later numbers have later data.
func randomMetric(r *rand.Rand, number uint32) Numbered {
	name := fmt.Sprintf(`lat{pod="p%d",route="/%d"}`, number/4, number%4)
	if number%50 == 7 {
		name = fmt.Sprintf(`rpc{pod="p%d"}`, number)
	}

	start := 10*int64(number) + 10*r.Int64N(30) - 5000
	m := podMetric(number, name, start)
	switch r.IntN(8) {
	case 0:
		m.Metric = &Metric{Row: rows.MetricRow{Name: name}}
	case 1:
		m.Gaps = span(start-600, start)
	case 2:
		m.Layout = layoutOf(start, 1)
	}
	return m
}

// chunksOf returns the members of the chunks of a name that Chunks locates.
func chunksOf(t *testing.T, a Archive, name string, s window.Span) (chunks [][]member) {
	t.Helper()
	family, err := a.Family(name)
	must(t, err)
	if family == nil {
		return nil
	}

	extents, err := a.Chunks(family, s.To, s.From)
	must(t, err)
	for _, e := range extents {
		chunk, err := a.Chunk(family, e.ID)
		must(t, err)
		members, err := chunk.members()
		must(t, err)

		if len(members) == 0 || members[len(members)-1].Number > e.ID {
			t.Fatalf("chunk %d of %s has %d metrics, want some, and none above its ID", e.ID, name, len(members))
		}
		chunks = append(chunks, members)
	}
	return chunks
}

var allTime = span(window.MinTime, window.MaxTime)

// checkFamily compares the chunks of a name with the archived metrics, for all time and for a span.
func checkFamily(t *testing.T, a Archive, name string, archived map[uint32]Numbered, s window.Span) {
	t.Helper()
	var want []member
	for _, n := range slices.Sorted(maps.Keys(archived)) {
		if window.Metric(archived[n].Row.Name).Name() == name {
			want = append(want, newMember(archived[n]))
		}
	}
	if got := slices.Concat(chunksOf(t, a, name, allTime)...); !reflect.DeepEqual(got, want) {
		t.Fatalf("the chunks of %s have %d metrics, want %d, or others", name, len(got), len(want))
	}

	located := slices.Concat(chunksOf(t, a, name, s)...)
	for _, m := range want {
		at := searchMembers(located, m.Number)
		if !m.Span().Intersect(s).Empty() && (at == len(located) || located[at].Number != m.Number) {
			t.Fatalf("the chunks of %s in %v lack metric %d, which has data in %v", name, s, m.Number, m.Span())
		}
	}
}

func TestArchive_LabelValuesIncludeThoseOfTheResource(t *testing.T) {
	f := newFile(t)
	f.update(func(a Archive) {
		archiveWithHashes(t, a, []Numbered{podMetric(1, `m{job="own",pod="p"}`, 100), podMetric(2, `m{__res_job="r"}`, 200)})
	})

	f.view(func(a Archive) {
		family, err := a.Family("m")
		must(t, err)
		extents, err := a.Chunks(family, allTime.To, allTime.From)
		must(t, err)

		want := map[string][]string{"job": {"", "r", "own"}, "__res_job": {"", "r"}, "none": {""}}
		if got, ok := a.LabelValues(family, extents[0].ID, slices.Collect(maps.Keys(want))); !ok || !reflect.DeepEqual(got, want) {
			t.Errorf("LabelValues = %q, %t, want %q", got, ok, want)
		}
		if _, ok := a.LabelValues(family, extents[0].ID+1, nil); ok {
			t.Error("LabelValues of a missing chunk = true, want false")
		}
	})
}

func TestFamily_AddAndRemoveMatchAModel(t *testing.T) {
	r, f := rand.New(rand.NewPCG(testenv.Seed(t), 1)), newFile(t)
	archived := make(map[uint32]Numbered)

	const numbers = 4 * maxChunkMetrics
	for range testenv.Rounds(20, 40) {
		from, stride, adds := r.Uint32N(numbers), 1+r.Uint32N(2), r.IntN(3) > 0
		to := min(from+1+r.Uint32N(numbers), numbers)

		var changed []Numbered
		for n := from; n < to; n += stride {
			switch m, isArchived := archived[n]; {
			case adds && !isArchived:
				archived[n] = randomMetric(r, n)
				changed = append(changed, archived[n])
			case !adds && isArchived:
				delete(archived, n)
				changed = append(changed, m)
			}
		}

		f.update(func(a Archive) {
			if adds {
				archiveWithHashes(t, a, changed)
			} else {
				must(t, a.Remove(changed))
			}
		})

		start := r.Int64N(10*numbers) - 5000
		f.view(func(a Archive) {
			checkFamily(t, a, "lat", archived, span(start, start+1+r.Int64N(200)))
			checkFamily(t, a, "rpc", archived, span(start, start+500))
			must(t, checkIndex(a, slices.Collect(maps.Values(archived))))

			for _, m := range changed {
				if got, err := a.Metric(m.Number); err != nil || !reflect.DeepEqual(got, archived[m.Number].Metric) {
					t.Fatalf("Metric(%d) = %+v, %v, want %+v", m.Number, got, err, archived[m.Number].Metric)
				}
			}
		})
	}
}

func TestFamily_SplitsAndDropsChunks(t *testing.T) {
	f := newFile(t)
	metrics := func(from, to, stride uint32) (list []Numbered) {
		for n := from; n < to; n += stride {
			list = append(list, podMetric(n, fmt.Sprintf(`m{i="%d"}`, n), 10*int64(n)))
		}
		return list
	}
	wantSizes := func(a Archive, s window.Span, want ...int) {
		t.Helper()
		var got []int
		for _, members := range chunksOf(t, a, "m", s) {
			got = append(got, len(members))
		}
		if !slices.Equal(got, want) {
			t.Errorf("the chunks in %v have %v metrics, want %v", s, got, want)
		}
	}

	f.update(func(a Archive) {
		must(t, a.Add(metrics(0, 1024, 2)))
		wantSizes(a, allTime, 512)
		must(t, a.Add(metrics(1024, 1026, 2)))
		wantSizes(a, allTime, 512, 1) // the last chunk is filled
		must(t, a.Add(metrics(1, 2, 1)))
		wantSizes(a, allTime, 257, 256, 1) // any other is halved

		wantSizes(a, span(-10, 0))
		wantSizes(a, span(-10, 1), 257)
		wantSizes(a, span(10239, 10240), 256)
		wantSizes(a, span(10240, 10241), 1)
		wantSizes(a, span(10260, 20000))

		must(t, a.Remove(metrics(512, 1026, 2)))
		wantSizes(a, allTime, 257)
		must(t, a.Add(metrics(600, 601, 1)))
		wantSizes(a, allTime, 257, 1)
	})
}

func TestFamily_NamesWithTheSameHashStayApart(t *testing.T) {
	const one, other, unknown = "m13553", "m23864", "m"
	if familyKey(one, 0) != familyKey(other, 0) {
		t.Fatalf("%s and %s have different keys", one, other)
	}

	newFile(t).update(func(a Archive) {
		must(t, a.Add([]Numbered{podMetric(1, one, 0)}))
		if got, err := a.Family(other); got != nil || err != nil {
			t.Errorf("Family(%s) = %+v, %v, want none yet", other, got, err)
		}

		must(t, a.Add([]Numbered{podMetric(2, other, 0)}))
		for name, want := range map[string]uint32{one: 1, other: 2} {
			if got, err := a.Family(name); err != nil || got == nil || got.ID != want {
				t.Errorf("Family(%s) = %+v, %v, want ID %d", name, got, err, want)
			}
		}
		if got, err := a.Family(unknown); got != nil || err != nil {
			t.Errorf("Family(%s) = %+v, %v, want none", unknown, got, err)
		}
	})
}

func TestFamilies_AreSelectedByTime(t *testing.T) {
	newFile(t).update(func(a Archive) {
		must(t, a.Add([]Numbered{podMetric(1, "early", 0), podMetric(2, "late", 100), {3, &Metric{Row: rows.MetricRow{Name: "empty"}}}}))

		for s, want := range map[window.Span]string{allTime: "[early empty late]", {From: 19, To: 101}: "[early late]", {From: 20, To: 100}: "[]"} {
			families, err := a.Families(s.To, s.From)
			var names []string
			for _, f := range families {
				names = append(names, f.Name)
			}

			slices.Sort(names)
			if err != nil || fmt.Sprint(names) != want {
				t.Errorf("Families in %v = %v, %v, want %s", s, names, err, want)
			}
		}
	})
}

func TestRemove_HandsBackTheBoundsOfLiveness(t *testing.T) {
	m := podMetric(70, "m", 100)
	newFile(t).update(func(a Archive) {
		a.PutLiveness(m.Number, m.Liveness)
		must(t, a.Add([]Numbered{m}))
		if got, err := a.Liveness(m.Number); err != nil || got != (Liveness{}) {
			t.Errorf("Liveness after Add = %v, %v, want none", got, err)
		}

		must(t, a.Remove([]Numbered{m}))
		if got, err := a.Liveness(m.Number); err != nil || got != m.Liveness {
			t.Errorf("Liveness after Remove = %v, %v, want %v", got, err, m.Liveness)
		}
	})
}

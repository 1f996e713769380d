package query

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// stretch is a number of equal values in each minute of a metric, from one age in minutes until before another.
type stretch struct {
	metric       string
	from, until  int
	count, value int
}

// searchable is a member, and the present at the start of a minute.
type searchable struct {
	t      *testing.T
	node   *raftfsm.Node
	source Source
	now    time.Time
}

func openSearchable(t *testing.T) searchable {
	node, forwarder := nodetest.Open(t)
	reader := NewReader(node, forwarder, nodetest.NoOutcomes{}, func(window.Read, int, time.Duration) {})
	return searchable{t, node, reader, reader.Now().Truncate(time.Minute)}
}

func (s searchable) add(stretches ...stretch) {
	s.t.Helper()
	batch := storage.Batch{Producer: storage.ProducerID([]byte(rand.Text())), Seq: 1, SeenMs: s.node.ClockMs()}
	for i, st := range stretches {
		values := sketch.New(sketch.DefaultPrecision)
		for range st.count {
			values.AddInt(int64(st.value))
		}
		encoded, _ := values.MarshalBinary() // it cannot fail

		for age := st.from; age > st.until; age-- {
			start := s.now.Unix() - int64(age)*minute
			batch.Deltas = append(batch.Deltas, storage.Delta{Metric: st.metric, Node: fmt.Sprint(i), Start: start, Sketch: encoded, Count: values.Count()})
		}
	}
	if outcomes, err := s.node.Ingest(s.t.Context(), []storage.Batch{batch}); err != nil || outcomes[0].Status != storage.Applied {
		s.t.Fatalf("Ingest = %v, %v", outcomes, err)
	}
}

// want compares a line for each disruption, each change with its own row and each warning.
func (s searchable) want(q window.ChangesQuery, want ...string) window.Changes {
	s.t.Helper()
	found, err := Changes(s.t.Context(), s.source, q, s.now, ChangesOptions{})

	describe := func(i int) string { return fmt.Sprint(found.Changes[i].Metric, " ", found.Changes[i].Change) }
	var got []string
	for _, d := range found.Disruptions {
		text := fmt.Sprintf("%s %s %d: %s", d.Metric, display.DisruptionState(d), (s.now.Unix()-d.Since())/minute, display.DisruptionCounts(d))
		if d.HasEnded {
			text += "; ended"
		}
		if len(d.Others) > 0 {
			text += fmt.Sprint("; also ", d.Others)
		}
		if len(d.Effects) > 0 {
			text += fmt.Sprint("; so ", lists.Map(d.Effects, describe))
		}
		got = append(got, text)
	}
	rows, _ := display.FoldChanges(found)
	got = slices.Concat(got, lists.Map(rows, describe), found.Warnings)

	if err != nil || !slices.Equal(got, want) {
		s.t.Errorf("Changes(%q) = %v and\n%s\nwant\n%s", q.Names, err, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	return found
}

func named(names ...string) window.ChangesQuery { return window.ChangesQuery{Names: names} }

func TestChanges_ListsStoppedServices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSearchable(t)
		s.add(
			stretch{`a{job="cart"}`, 90, 0, 60, 10}, stretch{`a{job="pay"}`, 90, 10, 120, 500},
			stretch{`a2{job="pay"}`, 90, 10, 60, 5},
			stretch{`old{job="mail"}`, 200, 100, 60, 5},
			stretch{`retired{job="fax"}`, 500, 400, 60, 5},
			stretch{`late{job="x"}`, 90, 4, 60, 5},
			stretch{`units{__res_job="x",__res_unit="ms"}`, 90, 10, 60, 5}, stretch{`units{__res_job="x",__res_unit="s"}`, 10, 0, 60, 5},
		)

		// The names of a service share its row, and so does the changed mixture.
		const pay = `a{job="pay",*} stopped 10: 3480 in 29m, then 0 in 10m`
		s.want(named("a"), pay+"; so [a{*} faster]")
		s.want(named("a*"), pay+`; also [a2{job="pay",*}]; so [a{*} faster]`)
		s.want(window.ChangesQuery{Names: []string{"a"}, Span: window.Last(5 * time.Minute)}, pay)
		s.want(named(`a{job="cart"}`, "retired", "late", "units"))

		// The exit code rests on the names in the window.
		if got := s.want(named("old"), `old{job="mail",*} stopped 100: 1740 in 29m, then 0 in 1h40m`); got.Names != 0 {
			t.Errorf("Changes counts %d names, want none", got.Names)
		}
		got := s.want(window.ChangesQuery{Names: []string{"a", "old"}, Top: 1}, pay+"; so [a{*} faster]")
		if got.OmittedDisruptions != 1 {
			t.Errorf("Changes omits %d disruptions, want 1", got.OmittedDisruptions)
		}

		// A slowdown of the others is more than a result of the stop, and so is one of the requests that remain.
		s.add(
			stretch{`c{job="x"}`, 90, 10, 600, 10}, stretch{`c{job="x"}`, 10, 0, 30, 900},
			stretch{`d{job="x"}`, 90, 10, 600, 900}, stretch{`d{job="x"}`, 10, 0, 30, 10},
			stretch{`e{job="w"}`, 90, 10, 600, 1}, stretch{`e{job="x"}`, 90, 0, 60, 10}, stretch{`e{job="y"}`, 10, 0, 100, 900},
		)
		s.want(named("c"), `c{job="x",*} nearly stopped 10: 17400 in 29m, then 300 in 10m`, "c{*} slower")
		s.want(named("d"), `d{job="x",*} nearly stopped 10: 17400 in 29m, then 300 in 10m; so [d{*} faster]`)
		s.want(named("e"), `e{job="w",*} stopped 10: 17400 in 29m, then 0 in 10m`, "e{*} slower")
	})
}

func TestChanges_RanksStopsOfEqualServicesByTheirLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSearchable(t)
		s.add(
			stretch{`a{job="cart"}`, 90, 10, 600, 10}, stretch{`a{job="cart"}`, 10, 0, 60, 10},
			stretch{`a{job="pay"}`, 90, 10, 600, 10},
		)
		s.want(window.ChangesQuery{Top: 1}, `a{job="pay",*} stopped 10: 17400 in 29m, then 0 in 10m`)
	})
}

func TestChanges_SaysOnceThatAllSendersAreSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSearchable(t)
		s.add(
			stretch{`a{job="x"}`, 90, 10, 60, 5}, stretch{`a{job="y"}`, 90, 11, 120, 5}, stretch{"b", 90, 10, 60, 5},
			stretch{"alive", 90, 0, 1, 5},
			stretch{`gap{job="x"}`, 90, 30, 60, 5}, stretch{`gap{job="x"}`, 20, 0, 60, 5},
			stretch{`gap{job="y"}`, 90, 30, 60, 5}, stretch{`gap{job="y"}`, 20, 0, 60, 5},
		)
		for i := range 10 {
			s.add(stretch{fmt.Sprintf(`sparse{job="%d"}`, i), 90, 10, 1, 5})
		}

		s.want(named("a", "b"), "a{*} all senders are silent 11: 5220 in 29m, then 60 in 11m; also [b{*}]")
		s.want(named("gap"), "gap{*} all senders were silent 30: 3480 in 29m, then 0 in 10m; ended")
		s.want(named("sparse"), "sparse{*} all senders are silent 10: 290 in 29m, then 0 in 10m")
		s.want(named("a", "alive"),
			`a{job="y",*} stopped 11: 3480 in 29m, then 0 in 11m`, `a{job="x",*} stopped 10: 1740 in 29m, then 0 in 10m`)
	})
}

func TestChanges_AStopHidesNoLaterSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSearchable(t)
		s.add(stretch{`a{job="busy"}`, 400, 50, 60, 5}, stretch{`pause{job="busy"}`, 400, 50, 60, 5})
		for i := range 10 {
			job := fmt.Sprintf(`{job="%d"}`, i)
			s.add(stretch{"a" + job, 400, 10, 1, 5}, stretch{"pause" + job, 400, 15, 1, 5}, stretch{"pause" + job, 5, 0, 1, 5})
		}

		const busy = `{job="busy",*} stopped 50: 1740 in 29m, then 0 in 50m`
		s.want(named("a"), "a"+busy, "a{*} all senders are silent 10: 290 in 29m, then 0 in 10m")
		s.want(named("pause"), "pause"+busy)
	})
}

func TestChanges_ListsFailingServices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSearchable(t)
		s.add(
			stretch{`a{__res_job="x",code="200"}`, 90, 0, 60, 50},
			stretch{`a{__res_job="y",code="200"}`, 90, 10, 60, 50},
			stretch{`a{__res_job="y",code="200"}`, 10, 0, 10, 50},
			stretch{`a{__res_job="y",code="503",error_type="503"}`, 10, 0, 30, 1},
			stretch{`a{__res_job="y",code="500"}`, 10, 0, 20, 1},
			stretch{`timeouts{code="200"}`, 90, 0, 60, 50}, stretch{`timeouts{code="504"}`, 10, 0, 20, 9000},

			stretch{`slow{status="200"}`, 90, 10, 60, 5}, stretch{`slow{status="200"}`, 10, 0, 30, 500}, stretch{`slow{status="500"}`, 10, 0, 30, 500},
			stretch{`mix{code="200"}`, 90, 10, 60, 500}, stretch{`mix{code="200"}`, 90, 0, 6, 1}, stretch{`mix{code="502"}`, 10, 0, 60, 1},
			stretch{`rpc{result="ok"}`, 90, 0, 30, 5}, stretch{`rpc{result="lost"}`, 10, 0, 30, 5},
			stretch{`worse{code="200"}`, 150, 10, 600, 5}, stretch{`worse{code="500"}`, 50, 10, 30, 5}, stretch{`worse{code="500"}`, 10, 0, 600, 5},
			stretch{`gone{code="200"}`, 90, 20, 60, 5}, stretch{`gone{code="500"}`, 20, 10, 60, 5},
		)

		// A request with two marks counts once, and fast failures are no improvement.
		s.want(named("a"), `a{job="y",*} failing 10: 500 of 600 requests, most often with code="503",error_type="503"; so [a{job="y",*} faster]`)
		s.want(named("timeouts"), `timeouts{*} failing 10: 200 of 800 requests, most often with code="504"; so [timeouts{*} slower]`)
		s.want(named("mix"), `mix{*} failing 10: 600 of 660 requests, most often with code="502"; so [mix{*} faster]`)
		s.want(named("slow"), `slow{*} failing 10: 300 of 600 requests, most often with status="500"`, "slow{*} slower")
		s.want(named("worse"), `worse{*} failing 10: 6000 of 6000 requests, most often with code="500"`)
		s.want(named("gone"),
			"gone{*} stopped 10: 1740 in 29m, then 0 in 10m", `gone{*} failing 20: 600 of 600 requests, most often with code="500"; ended`)

		// A given rule replaces the default.
		s.want(named("rpc"))
		s.want(window.ChangesQuery{Names: []string{"rpc", "worse"}, Failed: []string{`result!="ok",result!=""`, `error_type!=""`}},
			`rpc{*} failing 10: 300 of 600 requests, most often with result="lost"`)
		s.want(window.ChangesQuery{Names: []string{"rpc"}, Failed: []string{`reslt="lost"`}},
			`no examined metric has the label "reslt", so it marks no request as failed`)

		_, err := Changes(t.Context(), s.source, window.ChangesQuery{Failed: []string{"result"}}, s.now, ChangesOptions{})
		if input, ok := errors.AsType[*window.InputError](err); !ok || input.Field != "failed" {
			t.Errorf("Changes with an invalid rule = %v, want an error in the field failed", err)
		}
	})
}

// costlyCountsSource rejects the reads of the counts of "a", and those of "b" from a day ago. Each other one takes a second.
type costlyCountsSource struct{ Source }

func (s costlyCountsSource) QueryWindows(ctx context.Context, q storage.WindowsQuery, send func(storage.WindowsPart) error) error {
	if q.Name == "a" || q.Name == "b" && q.Windows[0].From < time.Now().Add(-24*time.Hour).Unix() {
		return &window.InputError{Field: "group_by", Reason: window.ReasonTooMany, Message: "too many"}
	}
	time.Sleep(time.Second)
	return s.Source.QueryWindows(ctx, q, send)
}

func TestChanges_WarnsOfNamesThatWereNotSearchedForDisruptions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSearchable(t)
		for _, name := range strings.Split("abcdefghij", "") {
			s.add(stretch{name, 20, 0, 60, 5})
		}
		s.source = costlyCountsSource{s.source}
		s.want(named("a", "b"), "a was not searched for stopped or failing services: group_by: too many")
		s.want(window.ChangesQuery{Names: []string{"b"}, Span: window.Last(24 * time.Hour)},
			"b was only partly searched for stopped or failing services: group_by: too many")

		ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
		defer cancel()

		// The search for slow services keeps a part of the time.
		got, err := Changes(ctx, s.source, window.ChangesQuery{}, s.now, ChangesOptions{})
		if err != nil || !slices.Contains(got.Warnings, disruptionBudgetWarning) || slices.Contains(got.Warnings, budgetWarning) {
			t.Errorf("Changes = the warnings %q, %v; want only %q", got.Warnings, err, disruptionBudgetWarning)
		}
	})
}

func TestChanges_ListsOutagesThatLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSearchable(t)
		s.add(
			stretch{"third", 600, 213, 60, 5}, stretch{"third", 200, 89, 60, 5}, stretch{"third", 70, 15, 60, 5},
			stretch{`night{grpc_code="OK"}`, 600, 490, 60, 5}, stretch{`night{grpc_code="Internal"}`, 490, 0, 60, 5},
		)
		s.want(named("third"), "third{*} stopped 15: 1740 in 29m, then 0 in 15m")
		s.want(named("night"), `night{*} failing 490: 29400 of 29400 requests, most often with grpc_code="Internal"`)
		s.want(named(`night{grpc_code="Internal"}`))

		// Only in the last minutes have most requests failed.
		s.add(stretch{`partly{code="200"}`, 600, 0, 60, 5}, stretch{`partly{code="500"}`, 490, 6, 50, 5}, stretch{`partly{code="500"}`, 6, 0, 70, 5})
		s.want(named("partly"))

		for _, name := range []string{"relapsed", "recovered", "retired"} {
			s.add(stretch{name + `{code="200"}`, 520, 490, 60, 5}, stretch{name + `{code="500"}`, 490, 20, 60, 5})
		}
		s.add(
			stretch{`relapsed{code="200"}`, 20, 16, 60, 5}, stretch{`relapsed{code="500"}`, 16, 0, 60, 5},
			stretch{`recovered{code="200"}`, 20, 0, 60, 5},
		)
		s.want(named("re*"),
			"retired{*} stopped 20: 1740 in 29m, then 0 in 20m", `relapsed{*} failing 16: 960 of 960 requests, most often with code="500"`)
	})
}

func TestChanges_ListsLostNodesButNoScaleDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSearchable(t)

		// Each call begins with the node 0.
		add := func(name string, nodes, from, until, count int) {
			s.add(slices.Repeat([]stretch{{name, from, until, count, 5}}, nodes)...)
		}
		for _, name := range []string{"lost", "packed", "follows", "idle", "returned", "restarted", `pods{job="a"}`} {
			add(name, 10, 60, 20, 60)
		}
		add("lost", 2, 20, 0, 60)
		add("packed", 2, 20, 0, 300)
		add("follows", 10, 20, 15, 12)
		add("follows", 2, 15, 0, 60)
		add("idle", 4, 20, 0, 30)
		add("returned", 3, 20, 8, 60)
		add("returned", 10, 8, 0, 18)
		add("restarted", 4, 13, 0, 60) // the report would name these four too
		add(`pods{job="a"}`, 2, 20, 0, 60)

		var brief []stretch
		for age := 60; age > 0; age-- {
			brief = append(brief, slices.Repeat([]stretch{{"brief", age, age - 1, 60, 5}}, 1+2*min(1, age/21))...)
		}
		s.add(brief...)

		s.want(named(), "lost{*} nearly stopped 20: 17400 in 29m, then 2400 in 20m", "lost has lost 8 of 10 nodes: 2, 3, 4, 5, 6 and 3 more")
	})
}

func TestChanges_ListsLostNodesBesideAPauseOfTheOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSearchable(t)
		s.add(stretch{"m", 150, 20, 60, 5}, stretch{"m", 150, 55, 60, 5}, stretch{"m", 150, 55, 60, 5})
		s.add(stretch{"m", 14, 0, 60, 5})

		s.want(named(), "m{*} nearly stopped 55: 5220 in 29m, then 2940 in 55m",
			"m{*} stopped 20: 1740 in 29m, then 0 in 6m; ended", "m has lost 2 of 3 nodes: 1, 2")
	})
}

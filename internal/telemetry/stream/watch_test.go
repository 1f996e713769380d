package stream

import (
	"math"
	"testing"
)

// withSums returns a form of native points whose sum is a function of their total.
func withSums(sum func(total float64) float64) func(float64, ...uint64) Point {
	return func(seconds float64, counts ...uint64) Point {
		p := scrapedBy(1, seconds, counts...)
		p.Histogram.Sum = new(sum(float64(counts[0])))
		return p
	}
}

var (
	equalValues   = withSums(func(total float64) float64 { return 1.5 * total })
	varyingValues = withSums(func(total float64) float64 { return 1.5*total + math.Sqrt(total)/10 })
)

// Each script shows one side of a rule: an honest sender that it must spare, or a second sender that
// it must notice.
func TestWatch_TellsOneSenderFromSeveral(t *testing.T) {
	const (
		running = "0:50000=unknown_age 15:50100=100 "
		busy    = "0:5000000=unknown_age 15:5006000=6000 "
	)
	for name, script := range map[string]string{
		"equal runs at the known rate":      busy + "30:3000=3000 45:9000=6000 200:3000=3000 215:9000=6000 230:3000=3000 245:9000=6000",
		"equal runs at an unknown rate":     "0:9000=unknown_age 15:3000=jump 30:6000=3000+3000 45:9000=3000 60:3000=3000",
		"equal sparse runs":                 "0:3=unknown_age 15:1=1 30:3=2 45:1=1 60:3=2",
		"equal short runs":                  busy + "30:6000=6000 45:12000=6000 60:11990=11990",
		"close sparse senders":              "0:200=unknown_age 30:100=100 60:201=jump 90:101=conflict",
		"close senders":                     running + "45:49000=jump 75:50300=200 105:49200=jump 135:50500=200 165:49400=conflict",
		"idle sender with a large total":    "0:5000000=unknown_age 30:20=20 60:5000000=jump 90:20=conflict",
		"third sender":                      running + "20:9000=jump 30:50200=100 33:30000=jump 45:50300=100 48:30100=conflict",
		"restart after a return by chance":  running + "20:60=60 25:50200=jump 30:100=conflict",
		"restart near the total of a jump":  running + "30:90000=jump 45:90100=100+39900? 60:50200=jump 75:90000=39800+50200",
		"crash after a jump, at 5 s":        "0:100=unknown_age 5:9000=jump 10:3000=jump 15:12000=jump",
		"two returns far apart":             running + "30:0=restart 45:50300=jump 60:100500=50200+50300 300:100600=100 315:0=restart 330:100700=100700",
		"return that is too large to count": "0:5000000=unknown_age 15:5000100=100 30:20=20 45:5000300=jump 60:900=conflict",
		"race after a jump":                 running + "30:90000=jump 30.004:89999=count_fell 45:90100=100+39900?",
		"impossible restart, then traffic":  "0:500000=unknown_age 15:500100=100 30:400000=count_fell 45:900000=jump 60:10=10+399900?",
		"crash after an impossible restart": "0:500000=unknown_age 15:500100=100 30:400000=count_fell 45:10=10",
		"lower points out of order":         "0:500000=unknown_age 15:500100=100 40:400100=count_fell 25:400000=count_fell 30:500200=100 70:400300=unclear_restart+200",
		"first rise of a known total":       "0:9000000=unknown_age 15:9100000=100000",
		"return of an idle sender":          "0:90=unknown_age 15:100=10 30:0=restart 45:0=no_new_values 60:102=jump 75:102=no_new_values",
		"burst long after a restart":        "0:1990=unknown_age 15:2000=10 30:0=restart 45:0=no_new_values 200:0=no_new_values 3600:2050=2050",
		"equal jobs after failed scrapes":   "0:10000=unknown_age 15:end 30:0=restart 45:10000=10000 60:end 75:0=restart 90:10010=10010",
		"warm-up after a failed scrape":     "0:50030=unknown_age 15:50060=30 30:end 45:7003=jump 60:7006=3+7003?",
		"copy after a failed scrape":        "0:5030=unknown_age 15:5060=30 30:end 45:5003=count_fell 75:5006=unclear_restart+3",
		"doubt ends after ten minutes":      running + "30:0=restart 45:50300=jump 60:50400=100 75:50=conflict 90:50500=100 700:50600=100 715:50=50",
		"failed scrape of one of two":       running + "22:20000=jump 30:50200=100 37:20100=jump 45:end 52:20200=count_fell 60:50400=200",
		"steady runs of equal length":       "0:90000=unknown_age 15:90015=15 30:3000=jump 45:6000=3000+3000 60:9000=3000 75:3010=3010 90:6010=3000 105:9010=3000 120:3020=3020",
		"retry long before a restart":       running + "700:60=60 15:50100=late",
		"points out of order":               running + "30:55000=4900 20:50150=no_new_values 25:55001=no_new_values",
		"three senders, impossible steps":   "0:500000=unknown_age 15:500100=100 30:1000=1000 50:201000=jump 70:500400=jump 90:500500=100",
		"small step after a large total":    "0:900000=unknown_age 15:900010=10 30:60000=jump 45:70000=10000+60000 60:80000=10000 75:20000=jump",
		"restart past a small jump":         "0:100=unknown_age 15:9000=jump 30:9100=100+8900? 45:800=800 60:850=50",
		"second sender, and a lost scrape":  running + "22:4000=jump 37:4100=100 45:50400=jump 52:4200=conflict",
		"burst off the schedule":            running + "22:4000=jump 37:4100=100 142:4800=700+4000",
		"traffic off the schedule":          running + "22:20000=jump 37:40000=20000+20000",
		"burst at 1 s":                      running + "16:70100=jump 31:70200=100+20000?",
		"busy worker returns":               "0:200000=unknown_age 15:200100=100 30:100000=jump 45:200600=500 60:200700=100",
		"batch after a deploy":              "0:0=no_new_values 15:10=10 180:5010=5000 195:end 210:5=5 390:30=25 405:5030=5000 420:5032=2",
		"errors return after a restart":     "0:500=unknown_age 300:550=50 600:600=50 615:end 630:400=jump 645:800=400+400",
		"retry of a fall":                   "0:5000=unknown_age 15:5020=20 30:2000=jump 30:2000=no_new_values 45:4000=2000+2000",
		"failed scrape at 10 s":             "0:5000=unknown_age 10:5020=20 20:5040=20 30:end 40:2000=jump 50:4000=2000+2000",
		"idle after a quick fall":           "0:5000=unknown_age 15:5100=100 15.3:1=count_fell 30.3:1=count_fell 45.3:1=unclear_restart",
		"rise from zero":                    "0:0=no_new_values 15:900000=900000",
		"rate of a young process":           "0:0=no_new_values 60:20000=20000 121:40000=20000 136:5000=jump 151:10000=5000+5000",
		"jump of a young process":           "0:0=no_new_values 15:5000=5000 30:3000=jump",
		"rate after an idle time":           "0:500000=unknown_age 15:500100=100 600:506100=6000 615:20000=20000",
		"burst teaches no rate":             "0:9000000=unknown_age 15:9000100=100 30:9100100=jump 140:9100200=100+100000 165:9100300=100 180:200000=count_fell",
	} {
		t.Run(name, func(t *testing.T) { newFakeStore(t).play(script, equalValues) })
	}
}

func TestWatch_RecognisesIdleSendersByTheirSums(t *testing.T) {
	newFakeStore(t).play("0:20=unknown_age 30:5=5 60:20=jump 90:5=conflict 120:20=no_new_values", varyingValues)

	// The same totals with other sums are other values.
	otherSums := func(seconds float64, counts ...uint64) Point {
		p := varyingValues(seconds, counts...)
		*p.Histogram.Sum += seconds / 1000
		return p
	}
	newFakeStore(t).play("0:20=unknown_age 30:5=5 60:20=15 90:5=5", otherSums)
}

func TestWatch_SchedulesNeedAnUnusualTotalAndNoFailedScrape(t *testing.T) {
	const passed = "0:100=unknown_age 15:50=50 22:400=350 "
	newFakeStore(t).play(passed+"30:90=conflict", equalValues)
	newFakeStore(t).play("0:10=unknown_age 15:5=5 22:25=20 30:9=9", equalValues)
	newFakeStore(t).play("0:100=unknown_age 15:50=50 82:400=350 90:30=30", equalValues)
	newFakeStore(t).play(passed+"26:end 30:90=90", equalValues)
}

func TestRules_TrustTheStartTime(t *testing.T) {
	startedAt := func(start float64) func(float64, ...uint64) Point {
		return func(seconds float64, counts ...uint64) Point {
			p := scrapedBy(1, seconds, counts...)
			p.Start = at(start)
			return p
		}
	}

	s := newFakeStore(t)
	s.play("0:100=100 15:20100=20000", startedAt(-10))
	s.send(scrapedIdentity("504"), scrapedBy(1, 15, 0, 100_000), "100000") // the rise has set the sender's rate
	s.play("30:5=5", startedAt(14))                                        // a target's clock may be behind
	s.play("45:90000000=jump", startedAt(-9000))
}

func TestRules_HoldNothingThatTheEvidenceCannotKeep(t *testing.T) {
	wide := func(seconds float64, counts ...uint64) Point {
		bins := make([]uint64, 4000)
		for i := range bins {
			bins[i] = counts[0] / uint64(len(bins))
		}
		p := scrapedBy(1, seconds, bins...)
		p.Histogram.Scale = 7
		return p
	}
	newFakeStore(t).play("0:400000=unknown_age 15:404000=4000 30:800000=396000 45:100000=count_fell", wide)
}

func TestRules_NeverCountAConflictingPoint(t *testing.T) {
	s := newFakeStore(t)
	s.play("0:100=unknown_age", pointForms["classic"])
	s.play("15:200=conflict", func(seconds float64, counts ...uint64) Point {
		p := pointForms["classic"](seconds, counts...)
		p.Conflicting = true
		return p
	})
}

func TestRules_ReportARunThatReplacesAnother(t *testing.T) {
	for _, c := range []struct {
		script  string
		seconds float64
		total   uint64
		want    string
	}{
		{"0:500=unknown_age", 300, 490, "replaced"},
		{"0:500=unknown_age 600:500=no_new_values", 900, 490, "replaced"},
		{"0:400=unknown_age 15:500=100 615:500=no_new_values", 630, 490, "restart"},
		{"0:500=unknown_age", 300, 20, "restart"},
		{"0:3=unknown_age", 300, 2, "restart"},
		{"0:500=unknown_age 60:end", 300, 490, "restart"},
	} {
		s := newFakeStore(t)
		s.play(c.script, equalValues)
		nextRun := scrapedBy(1, c.seconds, c.total-1, 1) // it has a value that the last run lacked
		if r := s.apply(scrapedIdentity("a"), nextRun); r.Reason().Code != c.want || countedValues(r) != c.total {
			t.Errorf("after %s, Next(%d values at %g s) = %s, want them counted as %s", c.script, c.total, c.seconds, r.Reason().Code, c.want)
		}
	}
}

// The checkpoint stays at the former process, so the next point would count the restart again.
func TestRules_CountNoRestartThatTheCheckpointLacks(t *testing.T) {
	s := newFakeStore(t)
	s.apply(scrapedIdentity("a"), scrapedBy(1, 0, 500_000, 0))
	s.apply(scrapedIdentity("a"), scrapedBy(1, 15, 500_100, 0))
	s.apply(scrapedIdentity("a"), scrapedBy(1, 30, 100_000, 0))
	if r := s.apply(scrapedIdentity("a"), scrapedBy(1, 45, 0, 900_000)); countedValues(r) != 0 {
		t.Errorf("Next(an impossible second fall) = %s, want nothing counted", describeResult(r))
	}
}

// The watch has ended at 200 s, so only its total shows the former counter.
func TestWatch_LeavesOutARiseThatUndoesAFall(t *testing.T) {
	const running, old = "0:50000=unknown_age 15:50100=100 ", "0:5000000=unknown_age 15:5000100=100 "
	for name, script := range map[string]string{
		"rise that is not possible":      old + "30:20=20 200:1100=1080 215:5001400=jump 230:5001500=100 245:1400=conflict",
		"lower process was older":        running + "30:1500=1500 200:2600=1100 215:51400=jump 230:51500=100 245:2900=conflict",
		"batch after a real restart":     running + "30:20=20 200:1100=1080 215:51400=jump 230:51500=100+50300?",
		"rise far past the former total": old + "30:20=20 200:1100=1080 215:6000000=jump 230:6000100=100+5998900?",
	} {
		for formName, form := range pointForms {
			t.Run(name+"/"+formName, func(t *testing.T) { newFakeStore(t).play(script, form) })
		}
	}
}

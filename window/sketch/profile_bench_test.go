package sketch

import "testing"

// BenchmarkProfile measures counts, histograms and means on the merge of 64 nodes with 1000
// lognormal values each. The time for merging is excluded.
func BenchmarkProfile(b *testing.B) {
	a := NewAccumulator(DefaultPrecision)
	for _, n := range encodedNodeSketches(DefaultPrecision, 64, 1000) {
		mergeBinary(b, a, n)
	}
	f, err := Float(20_000.5)
	if err != nil {
		b.Fatal(err)
	}
	mixed := NewAccumulator(DefaultPrecision)
	mixed.Merge(a.Sketch())
	s := New(DefaultPrecision)
	if err := s.Add(f.Float64()); err != nil {
		b.Fatal(err)
	}
	mixed.Merge(s)
	var edges []Number
	for i := range int64(50) {
		edges = append(edges, Int(i*i*1000))
	}
	p := a.Profile()
	for _, c := range []struct {
		name string
		f    func()
	}{
		{"make", func() { a.Profile() }},
		{"rank", func() { p.AtMost(f.Real()) }},
		{"histogram/edges=50", func() { p.Histogram(edges) }},
		{"mean/integers", func() { p.Mean() }},
		{"mean/floats", func() { mixed.Profile().Mean() }},
		{"trimmed/integers", func() { p.Trimmed(Whole/4, Whole-Whole/4) }},
		{"trimmed/floats", func() { mixed.Profile().Trimmed(Whole/4, Whole-Whole/4) }},
		{"winsorised/integers", func() { p.Winsorised(Whole/4, Whole-Whole/4) }},
		{"range", func() { p.Range(0.25, 0.75) }},
	} {
		b.Run(c.name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				c.f()
			}
			b.ReportMetric(float64(len(p.intervals)), "groups")
		})
	}
}

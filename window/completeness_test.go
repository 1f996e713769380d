package window

import "testing"

func TestQuery_WindowBefore(t *testing.T) {
	f := func(asked, covered, want Span) {
		t.Helper()
		if got, ok := (Query{Span: asked}).WindowBefore(covered); got != want || ok == want.Empty() {
			t.Errorf("for a query of %v, WindowBefore(%v) = %v, %v, want %v", asked, covered, got, ok, want)
		}
	}
	hour := Span{From: 7200, To: 10800}
	earliest := Span{From: MinTime + 10, To: MinTime + 30}

	f(hour, hour, Span{From: 3600, To: 7200})
	f(Span{From: MinTime, To: MaxTime}, hour, Span{})
	f(hour, Span{From: 7200, To: 7200}, Span{})
	f(earliest, earliest, Span{})
}

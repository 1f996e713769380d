package cli

import (
	"strings"
	"testing"
)

func TestWriteCSV_GuardsEverythingButNumbers(t *testing.T) {
	check := func(header string, row Row, want string) {
		t.Helper()
		var got strings.Builder
		table := Table{Header: strings.Split(header, ","), Rows: []Row{row}}
		if err := table.WriteCSV(&got); err != nil || got.String() != want+"\n" {
			t.Errorf("WriteCSV(%q, %v) = %q, %v, want %q", header, row, got.String(), err, want)
		}
	}

	// Only the kind decides, whatever the name of the column.
	for _, number := range []string{"-", "-5", "+0.5", "-1e-07", "-1.5e+300", "-inf", "+Inf", "-1h2m3.5s", "-12µs", "-3ms", "+5 %"} {
		check("value,node", Text(number).Numbers(number), "value,node\n'"+number+","+number)
	}
	for _, formula := range []string{"=A1", "+A1+B1", "-1+1", "-e1", "@x", "'=A1", "\t=A1"} {
		check(formula, Text(formula), "'"+formula+"\n'"+formula)
	}
}

func TestRow_SharesItsBeginning(t *testing.T) {
	head := Text("a", "b").Text("c")
	first, second := head.Numbers("1"), head.Text("2")
	if first[3] != (TableCell{"1", NumberCell}) || second[3] != (TableCell{"2", TextCell}) {
		t.Errorf("two rows with one beginning = %v and %v, want the ends 1 and 2", first, second)
	}
}

package cli

import (
	"strings"
	"testing"
)

func TestWriteCSV_GuardsEverythingButNumbers(t *testing.T) {
	check := func(header, row, want string) {
		t.Helper()
		var got strings.Builder
		table := Table{Header: strings.Split(header, ","), Rows: [][]string{strings.Split(row, ",")}}
		if err := table.WriteCSV(&got); err != nil || got.String() != want+"\n" {
			t.Errorf("WriteCSV(%q, %q) = %q, %v, want %q", header, row, got.String(), err, want)
		}
	}
	for _, number := range []string{"-", "-5", "+0.5", "-1e-07", "-1.5e+300", "-inf", "+Inf", "-1h2m3.5s", "-12µs", "-3ms", "+5 %"} {
		check("value,node,top_node", number+","+number+","+number, "value,node,top_node\n"+number+",'"+number+",'"+number)
	}
	for _, formula := range []string{"=A1", "+A1+B1", "-1+1", "-e1", "@x", "'=A1", "\t=A1"} {
		check(formula, formula, "'"+formula+"\n'"+formula)
		check("field,value", formula+","+formula, "field,value\n'"+formula+",'"+formula)
	}
	check("field,value", "node,-1", "field,value\nnode,'-1")
}

package datafile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/tidwall/gjson"
)

const (
	// maxKeys is the number of JSON keys that are examined to find the columns. Memory grows
	// with it times kindRows. Further keys are found only by a usual name or a flag.
	maxKeys = 500

	// maxSampleCells bounds the memory of the rows that show how times and numbers are written.
	maxSampleCells = 500_000

	// maxKeyPath bounds the length of a nested key, such as data.tags.status, in bytes.
	maxKeyPath = 256
)

// walkObject calls visit for each key of a valid JSON object, and for the keys of a nested
// object if visit returns true for it.
func walkObject(object gjson.Result, prefix string, visit func(path string, nested bool, value gjson.Result) bool) {
	object.ForEach(func(key, value gjson.Result) bool {
		path := prefix + key.Str
		if visit(path, prefix != "", value) && value.IsObject() && len(path) < maxKeyPath {
			walkObject(value, path+".", visit)
		}
		return true
	})
}

func parseObject(line string) (gjson.Result, error) {
	if !utf8.ValidString(line) {
		return gjson.Result{}, errors.New("not UTF-8, as JSON is: see --encoding")
	}
	line = strings.TrimPrefix(line, "\ufeff")
	// encoding/json validates, because gjson has no limit on nesting and no error text.
	if !json.Valid([]byte(line)) {
		return gjson.Result{}, fmt.Errorf("not a JSON object: %w", json.Unmarshal([]byte(line), &struct{}{}))
	}
	object := gjson.Parse(line)
	if !object.IsObject() {
		return object, errors.New("not a JSON object")
	}
	return object, nil
}

// keyReader extracts some keys of JSON lines as cells.
type keyReader struct {
	columns map[string]int
	parents map[string]bool // objects that hold a wanted key
	wanted  []int
	cells   []string
}

// newKeyReader returns a reader of names[i] for each i in wanted. Other cells stay empty.
func newKeyReader(names []string, wanted []int) *keyReader {
	k := &keyReader{columns: map[string]int{}, parents: map[string]bool{}, wanted: wanted, cells: make([]string, len(names))}
	for _, column := range wanted {
		name := names[column]
		k.columns[name] = column
		for i := range min(len(name), maxKeyPath) {
			if name[i] == '.' {
				k.parents[name[:i]] = true
			}
		}
	}
	return k
}

// read returns the cells of a line. They are valid until the next call.
func (k *keyReader) read(line string) ([]string, error) {
	object, err := parseObject(line)
	if err != nil {
		return nil, err
	}
	for _, i := range k.wanted {
		k.cells[i] = ""
	}
	walkObject(object, "", func(path string, _ bool, value gjson.Result) bool {
		if i, ok := k.columns[path]; ok {
			if k.cells[i] = value.Raw; value.Type == gjson.String || value.Type == gjson.Null {
				k.cells[i] = value.Str
			}
		}
		return value.Type == gjson.JSON && k.parents[path]
	})
	return k.cells, nil
}

// isDeclaration reports whether a JSON line only declares a metric, as k6 writes one before
// the first value of each.
func isDeclaration(line string) bool {
	return gjson.Get(line, "type").Str == "Metric" && gjson.Get(line, "data.contains").Exists() && !gjson.Get(line, "data.value").Exists()
}

// prometheusRows turns the response of the Prometheus API to a range query into rows.
const prometheusRows = `jq -c '.data.result[] | .metric as $m | .values[] | {time: .[0], node: $m.instance, metric: $m.__name__, value: .[1]}' FILE | dmt load -`

// firstObject returns the line where JSON lines begin, or 0. Titles may stand above.
func firstObject(sample []byte) (first int) {
	for i, line := range bytes.SplitN(sample, []byte("\n"), headerWithin) {
		if !bytes.HasPrefix(bytes.TrimLeft(line, " \t"), []byte("{")) {
			continue
		}
		if first == 0 {
			first = i + 1
		}
		if json.Valid(line) {
			return first
		}
	}
	return 0
}

// collectKeys returns the sorted keys of the first rows. Of any row, it adds those that flags
// name, and those that give the unit or the measurement.
func (d *detector) collectKeys(rows []record) []string {
	flagged := map[string]bool{}
	for _, name := range d.flaggedColumns() {
		flagged[strings.ToLower(name)] = true
	}
	d.nested = map[string]bool{}
	for i, r := range rows {
		object, err := parseObject(r.text)
		if err != nil {
			continue // reading rejects it
		}
		walkObject(object, "", func(path string, nested bool, _ gjson.Result) bool {
			wasNested, known := d.nested[path]
			switch {
			case known:
				d.nested[path] = wasNested && nested
			case len(d.nested) >= 3*maxKeys:
				d.tooManyKeys = true
			case flagged[strings.ToLower(path)], !nested && qualifiesValue(path):
				d.nested[path] = nested
			case i >= kindRows:
			case len(d.nested) < maxKeys, !nested && isUsualName(path):
				d.nested[path] = nested
			case !nested:
				d.tooManyKeys = true
			}
			return true
		})
	}
	if d.notes != nil && len(d.nested) > 0 {
		for _, name := range d.flaggedColumns() { // the rejected rows may all lack one
			if !slices.ContainsFunc(slices.Collect(maps.Keys(d.nested)), func(key string) bool { return strings.EqualFold(key, name) }) {
				d.nested[name] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(d.nested))
}

// detectJSON finds the columns of JSON lines that begin in line first.
func (d detector) detectJSON(sample []byte, whole bool, first int) (form, error) {
	f := d.newForm(dialect{})
	f.first = first
	rows := readSample(sample, whole, f.dialect)
	f.names = d.collectKeys(rows)
	f.fields, f.nested = len(f.names), d.nested
	has := func(key string) bool { return slices.Contains(f.names, key) }
	switch {
	case f.fields == 0:
		return f, errors.New("no line is a JSON object: write an object per line, as jq -c . does")
	case has("sketch") && has("metric") && has("start"):
		if d.describesRows() {
			return f, errors.New("written by dmt export, with metric, time and node in each line: load it without flags that say how to read it")
		}
		f.sketches = true
		return f, nil
	case has("status") && has("data.result"):
		return f, errors.New(withFile("a response of Prometheus: run "+prometheusRows+" with the same flags", d.fileName))
	}
	all := make([]int, f.fields)
	for i := range all {
		all[i] = i
	}
	c, err := d.named(f.names)
	if err != nil {
		return f, err
	}
	objects := readObjects(rows, newKeyReader(f.names, all), max(kindRows, maxSampleCells/f.fields))
	if f.columns, err = d.byContent(c, f.names, objects); err != nil {
		return f, err
	}
	if f.nodes != nil {
		return f, errors.New("JSON lines need a key for the node and one for the value: name them with --node-column and --value-column")
	}
	for _, r := range rows {
		if r.line < first && strings.HasSuffix(r.text, "}") && r.text[0] != '#' {
			f.misplaced = append(f.misplaced, r.line)
		}
	}
	return f, f.learn(objects)
}

// readObjects returns the cells of at most limit rows.
func readObjects(rows []record, keys *keyReader, limit int) (objects []record) {
	for _, r := range rows {
		if len(objects) == limit {
			break
		}
		if cells, err := keys.read(r.text); err == nil {
			objects = append(objects, record{r.line, r.text, slices.Clone(cells)})
		}
	}
	return objects
}

// leafName returns the last part of a nested key.
func leafName(path string) string { return path[strings.LastIndexByte(path, '.')+1:] }

package datafile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/tidwall/gjson"

	"github.com/distributed-median-tracker/dmt/internal/base/shell"
)

const (
	// maxJSONKeys limits the distinct JSON keys that format detection collects. Detection needs
	// memory for every key in every sampled row. A key that a flag names, or a well-known key such
	// as "time", may exceed the limit.
	maxJSONKeys = 500

	// maxSampleCells limits the memory of the sample rows from which time and number formats are
	// inferred.
	maxSampleCells = 500_000

	// maxKeyPathBytes limits the length of the path of a nested key, such as data.tags.status.
	maxKeyPathBytes = 256

	// maxJSONDepth is the nesting limit of encoding/json.
	maxJSONDepth = 10_000
)

// walkObject calls visit for each key of a valid JSON object. If the key's value is an object and
// visit returns true, it walks that object too.
func walkObject(object gjson.Result, prefix string, visit func(path string, nested bool, value gjson.Result) bool) {
	object.ForEach(func(key, value gjson.Result) bool {
		path := prefix + key.Str
		if visit(path, prefix != "", value) && value.IsObject() && len(path) < maxKeyPathBytes {
			walkObject(value, path+".", visit)
		}
		return true
	})
}

func parseObject(line string) (gjson.Result, error) {
	if !utf8.ValidString(line) {
		return gjson.Result{}, errors.New("JSON line is not valid UTF-8: see --encoding")
	}
	line = strings.TrimPrefix(line, "\ufeff")

	// gjson is three times as fast, but has no nesting limit and no error messages.
	if len(line) > maxJSONDepth || !gjson.Valid(line) {
		if err := json.Unmarshal([]byte(line), new(json.RawMessage)); err != nil {
			return gjson.Result{}, fmt.Errorf("line is not a JSON object: %w", err)
		}
	}
	object := gjson.Parse(line)
	if !object.IsObject() {
		return object, errors.New("line is not a JSON object")
	}
	return object, nil
}

// jsonCellReader extracts selected keys from JSON lines and returns their values as cells.
type jsonCellReader struct {
	columnByKey   map[string]int
	parentPaths   map[string]bool // paths of the nested objects that contain a wanted key
	wantedColumns []int
	cells         []string
}

// newJSONCellReader returns a reader with one cell for each key name. It fills only the cells at
// the wanted indexes, and leaves the others empty.
func newJSONCellReader(names []string, wanted []int) *jsonCellReader {
	k := &jsonCellReader{columnByKey: map[string]int{}, parentPaths: map[string]bool{}, wantedColumns: wanted, cells: make([]string, len(names))}
	for _, column := range wanted {
		name := names[column]
		k.columnByKey[name] = column
		for i := range min(len(name), maxKeyPathBytes) {
			if name[i] == '.' {
				k.parentPaths[name[:i]] = true
			}
		}
	}
	return k
}

// readCells returns the cells of a line. They are valid until the next call.
func (r *jsonCellReader) readCells(line string) ([]string, error) {
	object, err := parseObject(line)
	if err != nil {
		return nil, err
	}
	for _, i := range r.wantedColumns {
		r.cells[i] = ""
	}
	walkObject(object, "", func(path string, _ bool, value gjson.Result) bool {
		if i, ok := r.columnByKey[path]; ok {
			r.cells[i] = value.Raw
			if value.Type == gjson.String || value.Type == gjson.Null {
				r.cells[i] = value.Str
			}
		}
		return value.Type == gjson.JSON && r.parentPaths[path]
	})
	return r.cells, nil
}

// isK6MetricDeclarationLine reports whether a JSON line is the declaration that k6 writes before
// the first value of each metric.
func isK6MetricDeclarationLine(line string) bool {
	return gjson.Get(line, "type").Str == "Metric" && gjson.Get(line, "data.contains").Exists() && !gjson.Get(line, "data.value").Exists()
}

// prometheusToRowsCommand is the shell command that converts a Prometheus range query response to
// rows and loads them.
const prometheusToRowsCommand = `jq -c '.data.result[] | .metric as $m | .values[] | {time: .[0], node: $m.instance, metric: $m.__name__, value: .[1]}' FILE | dmt load -`

// firstJSONObjectLine returns the 1-based line on which the JSON objects begin, or 0 if the sample
// has no object. Title lines may precede the objects.
func firstJSONObjectLine(sample []byte) (first int) {
	for i, line := range bytes.SplitN(sample, []byte("\n"), maxHeaderSearchRows) {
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

// collectKeys returns the sorted JSON keys of the sample, which serve as column names. Most keys
// are collected only from the first kindSampleRows rows. Keys that a flag names, and keys such as
// "unit" or "metric", are collected from all rows.
func (d *formatDetector) collectKeys(rows []sampleRow) []string {
	flags := d.columnsNamedByFlags()
	isFlagged := func(path string) bool {
		return slices.ContainsFunc(flags, func(flag string) bool { return flagMatchesName(flag, path) })
	}
	d.isNestedKey = map[string]bool{}
	for i, r := range rows {
		object, err := parseObject(r.text)
		if err != nil {
			continue // the Reader rejects this line later
		}
		walkObject(object, "", func(path string, nested bool, _ gjson.Result) bool {
			wasNested, known := d.isNestedKey[path]
			switch {
			case known:
				d.isNestedKey[path] = wasNested && nested
			case len(d.isNestedKey) >= 3*maxJSONKeys:
				d.hasTooManyJSONKeys = true
			case isFlagged(path), !nested && isUnitOrQuantityNameColumn(path):
				d.isNestedKey[path] = nested
			case i >= kindSampleRows:
			case len(d.isNestedKey) < maxJSONKeys, !nested && isWellKnownColumnName(path):
				d.isNestedKey[path] = nested
			case !nested:
				d.hasTooManyJSONKeys = true
			}
			return true
		})
	}
	if d.formatOfOriginalFile != nil && len(d.isNestedKey) > 0 {
		// In a file of rejected rows, a key that a flag names may be missing from every row. Treat
		// it as a column anyway.
		for _, name := range flags {
			if !slices.ContainsFunc(slices.Collect(maps.Keys(d.isNestedKey)), func(key string) bool { return flagMatchesName(name, key) }) {
				d.isNestedKey[name] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(d.isNestedKey))
}

// detectJSONLinesOrDocument is detectJSON, but names the list of rows if the file is a single object that wraps one.
func (d formatDetector) detectJSONLinesOrDocument(sample []byte, whole bool, first int) (fileFormat, error) {
	f, err := d.detectJSON(sample, whole, first)

	// Some lines of an indented document may be objects, but they are not all its rows.
	document := bytes.TrimSpace(sample)
	isIndented := bytes.ContainsRune(document, '\n')
	if err == nil && !isIndented || document[0] != '{' {
		return f, err
	}
	decoder := json.NewDecoder(bytes.NewReader(document))
	decodeErr := decoder.Decode(new(json.RawMessage))
	isSingle := decodeErr == nil && !decoder.More() || !whole && errors.Is(decodeErr, io.ErrUnexpectedEOF)
	if !isSingle {
		return f, err
	}

	object := gjson.ParseBytes(document)
	path, length := findLongestList(object, "")
	switch {
	case object.Get("status").Exists() && object.Get("data.result").Exists():
		return f, d.prometheusResponseError()
	case length == 0:
		return f, err
	}

	advice := insertFileName("run jq -c "+shell.Quote(path+"[]")+" FILE | dmt load - with the same flags", d.fileName)
	if isIndented {
		return f, fmt.Errorf("file is one JSON object, whose longest list is %s: %s", path, advice)
	}
	return f, fmt.Errorf("%w; if the rows are in the list %s, %s", err, path, advice)
}

// findLongestList returns the path for jq and the length of the longest list of objects or numbers within a value. It
// searches only the first element of each list.
func findLongestList(value gjson.Result, path string) (longest string, length int) {
	if len(path) > maxKeyPathBytes {
		return "", 0
	}

	if value.IsArray() {
		elements := value.Array()
		if len(elements) == 0 {
			return "", 0
		}
		longest, length = findLongestList(elements[0], path+"[0]")
		if len(elements) >= length && (elements[0].IsObject() || elements[0].Type == gjson.Number) {
			return path, len(elements)
		}
		return longest, length
	}

	if value.IsObject() {
		value.ForEach(func(key, child gjson.Result) bool {
			step := "." + key.Str
			if !labelNamePattern().MatchString(key.Str) {
				step = "." + key.Raw
			}
			if list, n := findLongestList(child, path+step); n > length {
				longest, length = list, n
			}
			return true
		})
	}
	return longest, length
}

func (d *formatDetector) prometheusResponseError() error {
	return errors.New(insertFileName("file is a Prometheus API response: run "+prometheusToRowsCommand+" with the same flags", d.fileName))
}

// detectJSON finds the columns of a file of JSON lines. first is the line number of its first
// object.
func (d formatDetector) detectJSON(sample []byte, whole bool, first int) (fileFormat, error) {
	f := d.newFormat(dialect{})
	f.firstDataLine = first
	rows := readSample(sample, whole, f.dialect)
	f.columnNames = d.collectKeys(rows)
	f.fieldCount, f.isNestedKey = len(f.columnNames), d.isNestedKey
	has := func(key string) bool { return slices.Contains(f.columnNames, key) }
	switch {
	case f.fieldCount == 0:
		return f, errors.New("no line is a JSON object: write an object per line, as jq -c . does")
	case has("sketch") && has("metric") && has("start"):
		if d.hasRowParsingFlags() {
			return f, errors.New("file was written by dmt export, with metric, time and node in each line: load it without flags that describe its format")
		}
		f.hasSketches = true
		return f, nil
	case has("status") && has("data.result"):
		return f, d.prometheusResponseError()
	}
	all := make([]int, f.fieldCount)
	for i := range all {
		all[i] = i
	}
	c, err := d.findColumnsByName(f.columnNames)
	if err != nil {
		return f, err
	}
	objects := readObjects(rows, newJSONCellReader(f.columnNames, all), max(kindSampleRows, maxSampleCells/f.fieldCount))
	if f.columnIndexes, err = d.findColumnsByContent(c, f.columnNames, objects); err != nil {
		return f, err
	}
	if f.nodeByColumn != nil {
		return f, errors.New("JSON lines need a key for the node and one for the value: name them with --node-column and --value-column")
	}
	for _, r := range rows {
		if r.lineNumber < first && strings.HasSuffix(r.text, "}") && r.text[0] != '#' {
			f.dataLinesAboveHeader = append(f.dataLinesAboveHeader, r.lineNumber)
		}
	}
	return f, f.inferCellFormats(objects)
}

// readObjects converts JSON lines to rows of cells, skipping invalid lines. It returns no more rows
// than the limit.
func readObjects(rows []sampleRow, keys *jsonCellReader, limit int) (objects []sampleRow) {
	for _, r := range rows {
		if len(objects) == limit {
			break
		}
		if cells, err := keys.readCells(r.text); err == nil {
			objects = append(objects, sampleRow{r.lineNumber, r.text, slices.Clone(cells)})
		}
	}
	return objects
}

// lastKeyPathPart returns the last part of a nested key.
func lastKeyPathPart(path string) string { return path[strings.LastIndexByte(path, '.')+1:] }

package server_test

import (
	"bufio"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"connectrpc.com/grpcreflect"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// An error in the path, method or content type has the same JSON form as an error in the request
// message, and names the remedy.
func TestHTTPErrors_NameTheRemedy(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startCluster(t, 1).Addr(0))
		f := func(method, path, contentType string, body io.Reader, status int, reason, field, remedy string) {
			t.Helper()
			req, err := http.NewRequest(method, "http://"+c.address+path, body)
			if err != nil {
				t.Fatal(err)
			}
			if contentType != "" {
				req.Header.Set("Content-Type", contentType)
			}
			res, err := c.httpClient.Do(req)
			if err != nil {
				t.Errorf("%s %s: %v", method, path, err)
				return
			}
			defer res.Body.Close()
			response, err := io.ReadAll(res.Body)
			if err != nil {
				t.Fatal(err)
			}
			var e struct{ Code, Message, Reason, Field string }
			if err := json.Unmarshal(response, &e); err != nil {
				t.Errorf("%s %s returns %d %q: %v", method, path, res.StatusCode, response, err)
				return
			}
			if res.StatusCode != status || e.Reason != reason || e.Field != field || !strings.Contains(e.Message, remedy) || status != 200 && e.Code == "" {
				t.Errorf("%s %s as %q returns %d %s\nwant %d with reason %q, field %q and %q", method, path, contentType, res.StatusCode, response, status, reason, field, remedy)
			}
		}
		const call, asJSON = "/dmt.v1.Tracker/", "application/json"
		good := func() io.Reader { return strings.NewReader(`{"metric":"m","node":"n","values":[1]}`) }
		f("POST", call+"AddValues", "application/json;charset=UTF-8", good(), 200, "", "", "")
		f("GET", call+`Query?encoding=json&message={"metric":"m"}`, "", nil, 200, "", "", "")
		f("POST", call+"AddValues", "", good(), 415, "content_type", "Content-Type", "application/json")
		f("POST", call+"AddValues", "application/x-www-form-urlencoded", good(), 415, "content_type", "Content-Type", "application/json")
		f("POST", call+"Watch", "application/proto", good(), 415, "content_type", "Content-Type", "application/json")
		f("POST", call+"QueryStream", asJSON, strings.NewReader(`{"metric":"no"}`), 404, "unknown_metric", "metric", "no")
		f("POST", call+"QueryStream", asJSON, strings.NewReader(`{"metrik":"no"}`), 400, "unknown_field", "metrik", "valid fields are metric")
		f("POST", call+"Watch", asJSON, io.MultiReader(good()), 411, "empty", "Content-Length", "")
		f("POST", call+"QueryStream", asJSON, strings.NewReader(strings.Repeat(" ", api.MaxRequestBytes+1)), 413, "too_large", "", "")
		f("GET", call+"Query", "", nil, 405, "http_method", "method", "curl ")
		f("PUT", call+"AddValues", asJSON, good(), 405, "http_method", "method", "POST")
		f("GET", call+`AddValues?encoding=json&message={}`, "", nil, 405, "http_method", "method", "POST")
		f("POST", call+"AddValue", asJSON, good(), 404, "unknown_method", "path", "AddValues")
		f("POST", "/query", asJSON, good(), 404, "unknown_method", "path", "/dmt.v1.Tracker/METHOD")
		f("POST", "/", asJSON, good(), 404, "unknown_method", "path", "/dmt.v1.Tracker/METHOD")
		f("GET", "/v1/metrics", "", nil, 405, "http_method", "method", "OTLP")
		f("PUT", "/api/v1/write", "", nil, 405, "http_method", "method", "remote_write")
		f("GET", "/nothing", "", nil, 404, "unknown_method", "path", "/dmt.v1.Tracker/METHOD")
		long := strings.Repeat(" ", api.MaxRequestBytes+1)
		f("POST", call+"AddValues", asJSON, strings.NewReader(long), 413, "too_large", "", "send it in parts")
		f("POST", call+"AddValues", asJSON, io.MultiReader(strings.NewReader(long)), 413, "too_large", "", "send it in parts")
		f("POST", call+"AddValues", asJSON, strings.NewReader(`{"metric":"m","node":"n","values":[2.5]}`), 400, "bad_json", "values[0]", "send fractional numbers in the field floats")
		f("POST", call+"Remove", asJSON, strings.NewReader(`{"id":"x"}`), 404, "unknown_member", "id", "no member has this id")
	})
}

func TestStreams_AreNewlineDelimitedJSON(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startCluster(t, 1).Addr(0))
		if status, response := c.post("AddValues", `{"metric":"m","node":"n","values":[1,2,3]}`); status != 200 {
			t.Fatalf("AddValues: %d %s", status, response)
		}
		status, response := c.post("QueryStream", `{"metric":"m","by":"node"}`)
		lines := strings.Split(strings.TrimSuffix(response, "\n"), "\n")
		for i, want := range []string{`"head":{`, `"results":[{"node":"n"`, `"end":{"results":"1"}`} {
			if status != 200 || len(lines) != 3 || !json.Valid([]byte(lines[i])) || !strings.Contains(lines[i], want) {
				t.Fatalf("QueryStream returns %d %s, want three lines, number %d with %s", status, response, i+1, want)
			}
		}
		// A watch never ends, so its first line must be flushed at once.
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+c.address+"/dmt.v1.Tracker/Watch", strings.NewReader(`{"query":{"metric":"m"}}`))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Content-Type", "application/json")
		res, err := c.httpClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		line, err := bufio.NewReader(res.Body).ReadString('\n')
		if err != nil || !strings.Contains(line, `"count":"3"`) || res.Header.Get("Content-Type") != "application/x-ndjson" {
			t.Errorf("Watch returns %v %s, %v", res.Header, line, err)
		}
	})
}

func TestReflection_DescribesTheAPI(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		addr := startCluster(t, 1).Addr(0)
		transport := &http.Transport{DialContext: networkOf(t).DialContext, Protocols: new(http.Protocols)}
		transport.Protocols.SetUnencryptedHTTP2(true)
		defer transport.CloseIdleConnections()
		stream := grpcreflect.NewClient(&http.Client{Transport: transport}, "http://"+addr, connect.WithGRPC()).NewStream(t.Context())
		defer func() {
			if _, err := stream.Close(); err != nil {
				t.Error(err)
			}
		}()
		services, err := stream.ListServices()
		if err != nil || !slices.Contains(services, "dmt.v1.Tracker") {
			t.Errorf("services = %v, %v, want dmt.v1.Tracker among them", services, err)
		}
		files, err := stream.FileContainingSymbol("dmt.v1.Tracker")
		if err != nil || len(files) == 0 || files[0].GetName() != api.ProtoFile {
			t.Errorf("files = %v, %v, want %s", files, err, api.ProtoFile)
		}
		if status, text := dial(t, addr).get("/" + api.ProtoFile); status != 200 || text != api.Proto || !strings.Contains(text, "service Tracker {") {
			t.Errorf("GET /%s = %d, %d bytes, want the file", api.ProtoFile, status, len(text))
		}
	})
}

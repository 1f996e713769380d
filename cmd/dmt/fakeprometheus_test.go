package main

import (
	"flag"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"
)

// mainFakePrometheus stands in for the binary of "dmt bench fleet --baseline-prometheus". It discards
// writes, returns empty results, and rejects every route that Prometheus does not have.
func mainFakePrometheus() {
	flags := flag.NewFlagSet("prometheus", flag.ExitOnError)
	addr, dir := flags.String("web.listen-address", "", ""), flags.String("storage.tsdb.path", "", "")
	for _, name := range []string{"config.file", "log.level", "query.timeout"} {
		flags.String(name, "", "")
	}
	acceptWrites := flags.Bool("web.enable-remote-write-receiver", false, "")
	adminAPI := flags.Bool("web.enable-admin-api", false, "")
	flags.Parse(os.Args[1:])

	mux := http.NewServeMux()
	mux.HandleFunc("GET /-/ready", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("GET /api/v1/query", func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"status":"success","data":{"resultType":"vector","result":[]}}`)
	})
	if *acceptWrites {
		mux.HandleFunc("POST /api/v1/write", func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			w.WriteHeader(http.StatusNoContent)
		})
	}
	if *adminAPI {
		mux.HandleFunc("POST /api/v1/admin/tsdb/snapshot", func(http.ResponseWriter, *http.Request) {
			block := filepath.Join(*dir, "snapshots", "1")
			os.MkdirAll(block, 0o750)
			os.WriteFile(filepath.Join(block, "index"), make([]byte, 70_000), 0o600)
		})
	}
	log.Fatal(http.ListenAndServe(*addr, mux))
}

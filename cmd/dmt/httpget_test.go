package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"github.com/rogpeppe/go-internal/testscript"
)

// scriptGet implements "get PATH FILE". It saves the response to GET PATH from the first member in
// DMT_ADDR to FILE.
func scriptGet(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) != 2 {
		ts.Fatalf("usage: get PATH FILE")
	}
	addr, _, _ := strings.Cut(ts.Getenv("DMT_ADDR"), ",")
	res, err := http.Get("http://" + addr + args[0])
	ts.Check(err)
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	ts.Check(err)
	if res.StatusCode != http.StatusOK {
		ts.Check(fmt.Errorf("GET %s: %s: %s", args[0], res.Status, b))
	}
	ts.Check(os.WriteFile(ts.MkAbs(args[1]), b, 0o600))
}

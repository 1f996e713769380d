package server

import (
	"errors"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// A member whose disk is broken closes all connections, and reports why it stopped.
func TestFatalError_ClosesAllConnections(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		onFatal := make(chan error, 2)
		srv, network := startSingleMember(t)
		client := &http.Client{Transport: &http.Transport{DialContext: network.DialContext}}
		get := func() error {
			res, err := client.Get("http://" + srv.Addr() + "/healthz")
			if err != nil {
				return err
			}
			return res.Body.Close()
		}
		if err := get(); err != nil {
			t.Fatalf("before: %v", err)
		}
		select {
		case <-srv.Done():
			t.Fatal("Done before anything failed")
		default:
		}
		broken := errors.New("disk: on fire")
		srv.raftOptions(Options{Raft: raftfsm.Options{OnFatal: func(err error) { onFatal <- err }}}).OnFatal(broken)
		select {
		case <-srv.Done():
		default:
			t.Fatal("Done is not closed")
		}
		if err := srv.Err(); !errors.Is(err, broken) {
			t.Errorf("Err = %v, want %v", err, broken)
		}
		if err := <-onFatal; !errors.Is(err, broken) {
			t.Errorf("OnFatal received %v, want %v", err, broken)
		}
		srv.recordFatalError(errors.New("another")) // the first error is kept
		if err := srv.Err(); !errors.Is(err, broken) {
			t.Errorf("Err = %v after another failure, want %v", err, broken)
		}
		synctest.Wait()
		if get() == nil {
			t.Fatal("the broken member still responds")
		}
		if err := srv.Shutdown(t.Context()); err != nil {
			t.Errorf("Shutdown: %v", err)
		}
	})
}

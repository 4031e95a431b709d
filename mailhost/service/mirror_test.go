package service

import (
	"testing"
	"testing/synctest"
)

func TestFenceWaitsForARouteButNotForEver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if err := awaitRoute(t.Context(), "127.0.0.1"); err != nil {
			t.Errorf("an address with a route gets %v", err)
		}
		if err := awaitRoute(t.Context(), "fe80::1"); err == nil { // it lacks an interface
			t.Error("an address without a route gets no error")
		}
	})
}

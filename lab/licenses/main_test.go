package main

import (
	"strings"
	"testing"
)

func TestEveryModuleHasItsLicense(t *testing.T) {
	modules, err := listModules("./cmd/mailraft")
	if err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	if err := write(&b, modules); err != nil {
		t.Fatal(err)
	}
	list, texts, _ := strings.Cut(b.String(), "\n====")
	for _, want := range []string{"  Go standard library go1.", ": BSD\n", "  github.com/hashicorp/raft v", ": MPL-2.0\n", "  github.com/emersion/go-smtp v", ": MIT\n"} {
		if !strings.Contains(list, want) {
			t.Errorf("the list is missing %q:\n%s", want, list)
		}
	}
	for _, want := range []string{"Mozilla Public License, version 2.0", "Copyright 2009 The Go Authors", "Limitation of Liability"} {
		if !strings.Contains(texts, want) {
			t.Errorf("the license texts are missing %q", want)
		}
	}
	if strings.Contains(list, "porcupine") {
		t.Error("the list has a module that only tests use")
	}
}

func TestModuleWithoutLicense(t *testing.T) {
	var b strings.Builder
	if err := write(&b, []module{{name: "example.org/x v1", files: map[string]string{"/x/LICENSE": "all rights reserved"}}}); err == nil {
		t.Error("no error")
	}
}

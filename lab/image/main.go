// Command image writes a mailraft container image to standard output, for use
// with "docker load" or "podman load". It doesn't need root or a container
// engine.
//
// The image has a single layer containing the static binary, the same
// configuration file as the distribution packages, and an empty data directory.
// It uses the "docker save" format, which every version of Docker and Podman
// can read.
package main

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"time"
)

func main() {
	if len(os.Args) != 4 {
		fmt.Fprintln(os.Stderr, "usage: image DIRECTORY ARCHITECTURE VERSION > FILE")
		os.Exit(2)
	}
	seconds, _ := strconv.ParseInt(os.Getenv("SOURCE_DATE_EPOCH"), 10, 64) // defaults to the Unix epoch
	if err := write(os.Stdout, os.Args[1], os.Args[2], os.Args[3], time.Unix(seconds, 0).UTC()); err != nil {
		fmt.Fprintln(os.Stderr, "write container image:", err)
		os.Exit(1)
	}
}

// nonRootID is the image's default user and group. It's numeric so that
// Kubernetes can verify that it isn't root.
const nonRootID = 65532

// config is the image configuration defined by the OCI image specification.
type config struct {
	Created      time.Time `json:"created"`
	Architecture string    `json:"architecture"`
	OS           string    `json:"os"`
	Config       struct {
		User         string
		Entrypoint   []string
		Cmd          []string
		Env          []string
		ExposedPorts map[string]struct{}
		Volumes      map[string]struct{}
	} `json:"config"`
	RootFS struct {
		Type    string   `json:"type"`
		DiffIDs []string `json:"diff_ids"`
	} `json:"rootfs"`
}

// manifest is an entry in the archive's manifest.json.
type manifest struct {
	Config   string
	RepoTags []string
	Layers   []string
}

// write builds an image from the files that deploy/packaging/build.sh
// placed in dir, and writes it to out. The output is reproducible.
func write(out io.Writer, dir, architecture, version string, created time.Time) error {
	layer, err := packLayer(dir, created)
	if err != nil {
		return err
	}
	c := config{Created: created, Architecture: architecture, OS: "linux"}
	c.Config.User = fmt.Sprintf("%d:%[1]d", nonRootID)
	c.Config.Entrypoint = []string{"/usr/bin/mailraft"}
	c.Config.Cmd = []string{"serve", "--config", "/etc/mailraft/mailraft.toml"}
	c.Config.Env = []string{"PATH=/usr/bin", "USER=mailraft"}
	c.Config.ExposedPorts = map[string]struct{}{"25/tcp": {}, "8025/tcp": {}}
	c.Config.Volumes = map[string]struct{}{"/etc/mailraft": {}, "/var/lib/mailraft": {}}
	c.RootFS.Type = "layers"
	c.RootFS.DiffIDs = []string{fmt.Sprintf("sha256:%x", sha256.Sum256(layer))}
	configJSON, err := json.Marshal(c)
	if err != nil {
		return err
	}
	m := manifest{
		Config:   fmt.Sprintf("%x.json", sha256.Sum256(configJSON)),
		RepoTags: []string{"mailraft:" + version, "mailraft:latest"},
		Layers:   []string{"layer.tar"},
	}
	manifestJSON, err := json.Marshal([]manifest{m})
	if err != nil {
		return err
	}
	return pack(out, created, []file{{m.Config, 0o644, configJSON}, {m.Layers[0], 0o644, layer}, {"manifest.json", 0o644, manifestJSON}})
}

// packLayer returns the container's root file system as a tar archive.
//
// The volumes must be writable by the default user, and also by root without
// capabilities, because Docker only lets root open port 25 on the host's
// network. They therefore belong to root and to the default user's group.
func packLayer(dir string, created time.Time) ([]byte, error) {
	program, err1 := os.ReadFile(filepath.Join(dir, "mailraft"))
	settings, err2 := os.ReadFile(filepath.Join(dir, "mailraft.toml"))
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}
	var layer bytes.Buffer
	err := pack(&layer, created, []file{
		{"etc/", 0o755, nil},
		{"etc/mailraft/", 0o770, nil},
		{"etc/mailraft/mailraft.toml", 0o660, settings},
		{"tmp/", 0o1777, nil},
		{"usr/", 0o755, nil},
		{"usr/bin/", 0o755, nil},
		{"usr/bin/mailraft", 0o755, program},
		{"var/", 0o755, nil},
		{"var/lib/", 0o755, nil},
		{"var/lib/mailraft/", 0o770, nil},
	})
	return layer.Bytes(), err
}

// file is a tar entry owned by root and the group nonRootID. A name with a
// trailing slash denotes a directory.
type file struct {
	name    string
	mode    int64
	content []byte
}

func pack(out io.Writer, modified time.Time, files []file) error {
	w := tar.NewWriter(out)
	for _, f := range files {
		// With Typeflag unset, archive/tar infers a directory from a trailing slash.
		header := &tar.Header{Name: f.name, Mode: f.mode, Gid: nonRootID, Size: int64(len(f.content)), ModTime: modified}
		if err := w.WriteHeader(header); err != nil {
			return err
		}
		if _, err := w.Write(f.content); err != nil {
			return err
		}
	}
	return w.Close()
}

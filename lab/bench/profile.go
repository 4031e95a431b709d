package bench

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"sync"
)

// profile starts recording a CPU profile of each member, and returns a function
// that waits for them to finish. It does nothing unless p.Profiles is set and s
// is a mailraft cluster. Errors are only printed to p.Out.
func (p Plan) profile(ctx context.Context, s *system, load string) (wait func()) {
	var wg sync.WaitGroup
	if p.Profiles == "" || s.boundary == nil {
		return wg.Wait
	}
	if err := os.MkdirAll(p.Profiles, 0o755); err != nil {
		fmt.Fprintf(p.Out, "cannot record profiles: %v\n", err)
		return wg.Wait
	}
	for _, m := range s.boundary.Members {
		name := fmt.Sprintf("%s-%s-%s.pb.gz", s.name, m.Name, load)
		url := fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%d", m.HTTP, int((p.Warm + p.Time).Seconds()))
		wg.Go(func() {
			if err := download(ctx, url, filepath.Join(p.Profiles, name)); err != nil {
				fmt.Fprintf(p.Out, "cannot profile %s: %v\n", m.Name, err)
			}
		})
	}
	return wg.Wait
}

func download(ctx context.Context, url, file string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s", resp.Status)
	}
	if err != nil {
		return err
	}
	return os.WriteFile(file, b, 0o600)
}

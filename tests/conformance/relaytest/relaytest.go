// Package relaytest starts relays for tests. run.sh sets the environment that it reads.
package relaytest

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// File returns the path of ca.crt, or of a certificate or key that serves for servers and clients on loopback.
func File(name string) string {
	return filepath.Join(os.Getenv("RELAY_PKI"), name)
}

// FreePort returns a port that is free, as the next one is.
func FreePort(t testing.TB) int {
	for {
		first, err := net.Listen("tcp", "127.0.0.1:0")
		Must(t, err)
		port := first.Addr().(*net.TCPAddr).Port
		next, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port+1))
		first.Close()
		if err == nil {
			next.Close()
			return port
		}
	}
}

// Must ends the test after an error.
func Must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Run starts a process that ends with the test.
func Run(t testing.TB, program string, arguments ...string) *exec.Cmd {
	command := exec.Command(program, arguments...)
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	Must(t, command.Start())
	t.Cleanup(func() {
		command.Process.Kill()
		command.Wait()
	})
	return command
}

// Relay is a running relay.
type Relay struct {
	URL        string
	StatusURL  string
	Supervisor *exec.Cmd
}

// Start starts the relay of a node, and waits until it reaches one of the endpoints.
func Start(t testing.TB, node string, endpoints []string) Relay {
	dir, port, binary := t.TempDir(), FreePort(t), os.Getenv("RELAY_BIN")
	config, err := json.Marshal(map[string]any{"format": 1, "node": node, "port": port, "endpoints": endpoints})
	Must(t, err)
	Must(t, os.WriteFile(filepath.Join(dir, "relay.json"), config, 0o600))
	Must(t, os.Symlink(File(""), filepath.Join(dir, "pki")))
	Must(t, os.Mkdir(filepath.Join(dir, "bin"), 0o700))
	Must(t, os.Symlink(binary, filepath.Join(dir, "bin", "relay")))
	relay := Relay{
		URL:        fmt.Sprintf("https://127.0.0.1:%d", port),
		StatusURL:  fmt.Sprintf("http://127.0.0.1:%d", port+1),
		Supervisor: Run(t, binary, "relay", "run", "--dir", dir),
	}
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if response, err := http.Get(relay.StatusURL + "/readyz"); err == nil {
			response.Body.Close()
			if response.StatusCode == http.StatusOK {
				return relay
			}
		}
	}
	t.Fatal("the relay did not become ready")
	return relay
}

// Package relaytest starts relays for tests. run.sh sets the environment that it reads.
package relaytest

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// File returns the path of ca.crt, or of a certificate or key that serves for servers and clients on loopback.
func File(name string) string {
	return filepath.Join(os.Getenv("RELAY_PKI"), name)
}

// A port that has been chosen may be unused for a while, until its member starts or restarts.
var chosenPorts sync.Map

// FreePort returns a port that is free, as the next one is. Both are below the ports that Linux gives to outgoing connections.
func FreePort(t testing.TB) int {
	for range 1000 {
		port := 20000 + 2*rand.N(6000)
		if _, chosen := chosenPorts.LoadOrStore(port, true); !chosen && isFree(port) && isFree(port+1) {
			return port
		}
	}
	t.Fatal("no two ports from 20000 to 31999 are free")
	return 0
}

func isFree(port int) bool {
	listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	return err == nil && listener.Close() == nil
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

// Workers returns the process IDs of the supervisor's children.
func (r Relay) Workers(t testing.TB) (pids []int) {
	children, err := os.ReadFile(fmt.Sprintf("/proc/%[1]d/task/%[1]d/children", r.Supervisor.Process.Pid))
	Must(t, err)
	for child := range strings.FieldsSeq(string(children)) {
		pid, err := strconv.Atoi(child)
		Must(t, err)
		pids = append(pids, pid)
	}
	return pids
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

package conformance

import (
	"fmt"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"conformance/etcdtest"
	"conformance/relaytest"
)

const (
	pauseStart      = 3 * time.Second
	pauseLength     = 2 * time.Second
	writePeriod     = 20 * time.Second
	lastEventsLimit = 30 * time.Second
)

// BenchmarkPausedMember shows what it costs to move many watches. The watches' own member, a follower, is paused while another node writes.
func BenchmarkPausedMember(b *testing.B) {
	for _, way := range []string{"direct", "relay"} {
		b.Run(way, func(b *testing.B) {
			members, urls := etcdtest.StartCluster(b, 3)
			own, leader := members[0], members[1]
			moveLeader(b, urls, leader.URL)
			url := own.URL
			if way == "relay" {
				url = relaytest.Start(b, "n0", urls).URL
			}
			watches := scaled(3000)
			var delays eventDelays
			for resource, client := range connectMany(b, url, watches) {
				watch := client.Watch(b.Context(), fmt.Sprintf("/registry/%d/", resource), clientv3.WithPrefix(), clientv3.WithProgressNotify(), clientv3.WithCreatedNotify())
				<-watch
				go delays.record(watch)
			}
			time.AfterFunc(pauseStart, func() { own.Signal(syscall.SIGSTOP) })
			time.AfterFunc(pauseStart+pauseLength, func() { own.Signal(syscall.SIGCONT) })
			writes, longestWrite := writeTimes(b, etcdtest.Connect(b, leader.URL), watches, writePeriod)
			events, latest := delays.until(writes, lastEventsLimit)
			fmt.Printf("\n%s: %d watches; %d of %d events, at most %.1f s late; the longest write %.2f s\n", b.Name(), watches, events, writes, latest.Seconds(), longestWrite.Seconds())
		})
	}
}

// moveLeader makes the member at this URL the leader.
func moveLeader(b *testing.B, urls []string, target string) {
	status, err := connectMany(b, target, 1)[0].Status(b.Context(), target)
	relaytest.Must(b, err)
	for _, url := range urls {
		// Only the leader accepts the call.
		if _, err = connectMany(b, url, 1)[0].MoveLeader(b.Context(), status.Header.MemberId); err == nil {
			return
		}
	}
	b.Fatal(err)
}

// writeTimes writes the current time to one resource after the other, up to 100 times a second.
func writeTimes(b *testing.B, client *clientv3.Client, resources int, period time.Duration) (writes int, longest time.Duration) {
	ticks := time.Tick(10 * time.Millisecond)
	for until := time.Now().Add(period); time.Now().Before(until); writes++ {
		<-ticks
		started := time.Now()
		_, err := client.Put(b.Context(), fmt.Sprintf("/registry/%d/time", writes%resources), strconv.FormatInt(started.UnixNano(), 10))
		relaytest.Must(b, err)
		longest = max(longest, time.Since(started))
	}
	return writes, longest
}

// eventDelays measures how long after writeTimes has sent a write its event arrives.
type eventDelays struct {
	lock    sync.Mutex
	events  int
	longest time.Duration
}

func (d *eventDelays) record(watch clientv3.WatchChan) {
	for response := range watch {
		for _, event := range response.Events {
			sent, _ := strconv.ParseInt(string(event.Kv.Value), 10, 64)
			d.lock.Lock()
			d.events, d.longest = d.events+1, max(d.longest, time.Since(time.Unix(0, sent)))
			d.lock.Unlock()
		}
	}
}

// until waits for this many events, and returns how many have arrived and their longest delay.
func (d *eventDelays) until(expected int, limit time.Duration) (events int, longest time.Duration) {
	for deadline := time.Now().Add(limit); events < expected && time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		d.lock.Lock()
		events, longest = d.events, d.longest
		d.lock.Unlock()
	}
	return events, longest
}

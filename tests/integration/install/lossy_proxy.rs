//! A proxy in front of a real API server that loses responses. The first request with each method
//! and URL is executed, and then its connection is closed.

use std::collections::HashSet;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Sender};
use std::thread;

use super::harness::{Cluster, Run};
use crate::api::harness::Running;

enum Event {
    Response { request_line: String, response: Vec<u8>, client: TcpStream },
    CommandEnded(Run),
}

/// A request whose response the command must lose.
pub struct Loss<'a> {
    pub method: &'a str,
    pub resource: &'a str,
    /// A shell line that runs after the request was executed, and before the command can repeat it.
    pub meanwhile: Option<&'a str>,
}

impl Loss<'_> {
    fn matches(&self, request_line: &str) -> bool {
        request_line.starts_with(self.method) && request_line.contains(self.resource)
    }
}

/// Runs `etcd-operator` through the proxy. The file `command.pid` has its process ID.
pub fn run_with_losses(cluster: &Cluster, arguments: &str, loss: &Loss) -> Run {
    let (_kubectl_proxy, api_address) = plain_api(cluster);
    let (sender, events) = mpsc::channel();
    write_kubeconfig(cluster, listen(api_address, sender.clone()));
    let line = format!(
        "echo $$ > command.pid; exec etcd-operator {arguments} --kubeconfig lossy.kubeconfig"
    );

    thread::scope(|scope| {
        scope.spawn(|| drop(sender.send(Event::CommandEnded(cluster.run(&line)))));
        let mut lost: HashSet<String> = HashSet::new();
        let mut meanwhile = loss.meanwhile;
        for event in events {
            match event {
                Event::Response { request_line, response, mut client } => {
                    if let Some(action) = meanwhile.take_if(|_| loss.matches(&request_line)) {
                        cluster.run(action).ok();
                    }
                    let is_first = lost.insert(request_line);
                    if !is_first {
                        // The command may have stopped waiting.
                        let _ = client.write_all(&response);
                    }
                }
                Event::CommandEnded(run) => {
                    let was_lost = lost.iter().any(|request_line| loss.matches(request_line));
                    assert!(was_lost, "no {} of {}: {}", loss.method, loss.resource, run.stderr);
                    return run;
                }
            }
        }
        unreachable!("the listener keeps the channel open")
    })
}

/// Starts `kubectl proxy`, which serves the API without TLS, and returns its address.
fn plain_api(cluster: &Cluster) -> (Running, String) {
    let kubectl = cluster.run("command -v kubectl").ok();
    let mut command = Command::new(kubectl.trim());
    command.args(["proxy", "--port=0", "--kubeconfig"]);
    command.arg(cluster.shell.path("api/admin.kubeconfig"));
    let mut proxy = Running(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut greeting = String::new();
    BufReader::new(proxy.0.stdout.as_mut().unwrap()).read_line(&mut greeting).unwrap();
    (proxy, greeting.split_whitespace().last().unwrap().to_owned())
}

fn write_kubeconfig(cluster: &Cluster, server: SocketAddr) {
    for step in [
        &format!("set-cluster lossy --server=http://{server}"),
        "set-credentials nobody --token=unused",
        "set-context lossy --cluster=lossy --user=nobody",
        "use-context lossy",
    ] {
        cluster.run(&format!("kubectl config --kubeconfig=lossy.kubeconfig {step}")).ok();
    }
}

/// Forwards the requests that arrive at the returned address.
fn listen(api_address: String, events: Sender<Event>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (api_address, events) = (api_address.clone(), events.clone());
            thread::spawn(move || forward(client, &api_address, &events));
        }
    });
    address
}

/// Passes one request on, and reports its response as an event.
fn forward(client: TcpStream, api_address: &str, events: &Sender<Event>) -> io::Result<()> {
    let mut request = BufReader::new(&client);
    let lines = request.by_ref().lines().map_while(Result::ok);
    let mut head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let Some(request_line) = head.first().cloned() else { return Ok(()) };
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    // `kubectl proxy` adds its own credentials.
    head.retain(|line| !line.starts_with("authorization:"));

    let mut server = TcpStream::connect(api_address)?;
    write!(server, "{}\r\nconnection: close\r\n\r\n", head.join("\r\n"))?;
    io::copy(&mut request.take(length.unwrap_or(0)), &mut server)?;
    let mut response = Vec::new();
    server.read_to_end(&mut response)?;
    events.send(Event::Response { request_line, response, client }).map_err(io::Error::other)
}

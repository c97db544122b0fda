// The state of the cluster: whether it accepts names, whether a node may stop, and its warnings.

import { ask, may } from "./api.js";
import { announce, count, decimal, duration, h, number, readable, sentence, table, text, time, update } from "./dom.js";

const EVERY_MS = 2000;
// Time between the first two requests, because a rate needs two.
const FIRST_MS = 500;
// After a longer pause, as in a hidden tab, a rate would be the average of that pause.
const PAUSE_MS_MAX = 4 * EVERY_MS;
const KEPT_MS = 5 * 60 * 1000;
// Nodes warn from these values on.
const BACKUP_AGE_S_MAX = 5 * 60, CERTIFICATE_LIFE_S_MIN = 30 * 86400;
// A transaction of an application seldom takes longer.
const PENDING_S_MAX = 60;

// The measurements since the page was opened: {at, changes (per second), responseMs}.
const seen = [];
let last = null;

export async function showCluster(place, signal) {
  last = null;
  keepShowing(place, await look(place, signal), signal);
}

// Shows the present state of the cluster, and returns it in one sentence.
async function look(place, signal) {
  const [cluster, namespaces] = await Promise.all([
    ask("console/cluster", {}, signal),
    may("list", "") && ask("console/counts", {}, signal).catch(() => null),  // the rest matters more
  ]);
  remember(cluster);
  const verdict = judge(cluster);
  document.title = `${verdict.title} – ${cluster.clusterName}`;
  update(place, parts(cluster, verdict), namespaces && counts(namespaces));
  return verdict.title;
}

async function keepShowing(place, shown, signal) {
  for (let pause = FIRST_MS; ; pause = EVERY_MS) {
    await new Promise((done) => setTimeout(done, pause));
    if (signal.aborted) return;
    if (document.hidden) continue;
    let title = "This node does not answer";
    try {
      title = await look(place, signal);
    } catch (error) {
      if (signal.aborted) return;
      last = null;
      document.title = `${title} – namestore`;
      update(place, h("h1", { class: "verdict bad" }, title), h("p", { class: "lead" }, `${sentence(error.message)} This page keeps trying.`));
    }
    if (title !== shown) announce(title);
    shown = title;
  }
}

function remember(cluster) {
  const at = Date.now();
  const responseMs = most(cluster, "responseTimeMs");
  const isClosed = cluster.nodes.some((node) => node.missingAfter);  // closing and opening skip revisions
  if (!last || isClosed || at - last.at > PAUSE_MS_MAX) seen.length = 0;
  else if (cluster.revision >= last.revision && at > last.at) {
    seen.push({ at, changes: ((cluster.revision - last.revision) * 1000) / (at - last.at), responseMs });
  }
  last = isClosed ? null : { at, revision: cluster.revision };
  while (seen.length && seen[0].at < at - KEPT_MS) seen.shift();
}

// Returns the highest value among the nodes.
function most(cluster, what) {
  return Math.max(0, ...cluster.nodes.map((node) => node[what] ?? 0));
}

// Describes the state of the cluster in one sentence, and its consequences in another.
function judge(cluster) {
  if (cluster.whyNotOneRegistry) return { level: "bad", title: "A name can be granted twice", more: sentence(cluster.whyNotOneRegistry) };
  return cluster.isOnPostgres ? judgePostgres(cluster) : judgeRaft(cluster);
}

function judgePostgres({ nodes, revision }) {
  const up = nodes.filter(isUp), closed = nodes.find((node) => node.missingAfter);
  if (!up.length) {
    const isCutOff = !nodes.some((node) => node.postgres?.connected);
    const more = isCutOff ? "No node that answers can use PostgreSQL. Calls fail until one can." : "The nodes that can use PostgreSQL are not ready, or are stopping.";
    return { level: "bad", title: "Names cannot be registered", more };
  }
  if (closed) return judgeClosed(closed, revision);
  // On Kubernetes, the configuration of each node lists only that node.
  if (nodes.length === 1) {
    return { level: "good", title: "This node is up", more: "PostgreSQL stores all names. The configuration of this node lists no other node, so this page cannot show any." };
  }
  return { ...howManyAreUp(nodes), more: "PostgreSQL stores all names. Nodes keep no data, and any one of them is enough." };
}

// Whether a node may fail or be restarted is the verdict of `namestore-cli status`, in `restart`.
function judgeRaft({ nodes, leaderId, hasQuorum, revision, restart }) {
  const closed = nodes.find((node) => node.missingAfter);
  const members = nodes.filter((node) => node.isVoter);
  const up = members.filter(isUp).length;
  // A frozen node keeps its connections for a while. Without a leader, they prove nothing.
  const running = members.filter((node) => node.state !== "unreachable" && (leaderId || node.state !== "connected")).length;
  const needed = Math.floor(members.length / 2) + 1;
  if (!hasQuorum || running < needed) {
    return {
      level: "bad",
      title: "Names cannot be registered",
      more: running < needed
        ? `${running} of ${count(members.length, "node")} ${running === 1 ? "answers" : "answer"}, and ${needed} are needed. Start ${count(needed - running, "more node")}, or repair the network between them.`
        : "This node cannot reach a majority of the cluster. Check the network between them.",
    };
  }
  if (!leaderId) {
    return { level: "bad", title: "The nodes are electing a leader", more: "This usually takes about a second. Until then, calls wait." };
  }
  if (closed) return judgeClosed(closed, revision);
  // A frozen node keeps its connections for some seconds. But so does a healthy one behind a firewall.
  const silent = nodes.filter((node) => node.state === "connected").map((node) => node.nodeId);
  if (silent.length) {
    const answering = nodes.filter(hasAnswered).length;
    return {
      level: "warning",
      title: `${answering} of ${nodes.length} nodes ${answering === 1 ? "answers" : "answer"}`,
      more: `This node gets no answer from ${silent.join(", ")}, although the cluster still has a connection. Either a node hangs, or its address for callers cannot be used from here.`
        + (silent.includes(leaderId) ? " If the leader hangs, calls wait until another one is elected." : ""),
    };
  }
  if (up < needed) {
    return { level: "bad", title: "Names cannot be registered yet", more: `${count(needed - up, "more node")} must catch up first. This can take minutes.` };
  }
  const summary = howManyAreUp(nodes.filter((node) => node.isMember)), more = sentence(restart.verdict);
  if (!restart.isReady) return { ...summary, level: "warning", more: `Names can be registered. ${more}` };
  return { ...summary, more };
}

function howManyAreUp(nodes) {
  const up = nodes.filter(isUp).length;
  if (up < nodes.length) return { level: "warning", title: `${up} of ${nodes.length} nodes ${up === 1 ? "is" : "are"} up` };
  return { level: "good", title: up === 1 ? "The node is up" : `All ${up} nodes are up` };
}

function judgeClosed({ missingAfter, missingAfterRevision, closedBecause }, revision) {
  const lack = missingAfterRevision ? ["the changes after ", time(missingAfter)] : "any name";
  const more = revision === 0
    ? "It has no data. On its first day, run namestore-cli cluster open. If it has had names, bring its data back or restore a backup instead."
    : [`It is closed because ${closedBecause}, and may lack `, lack, ". Names cannot be registered until an operator opens it."];
  return { level: "bad", title: "The cluster is closed", more };
}

function parts(cluster, verdict) {
  const responseMs = most(cluster, "responseTimeMs"), errors = most(cluster, "errorRate");
  const now = seen.at(-1);
  return [
    h("h1", { class: `verdict ${verdict.level}` }, verdict.title),
    h("p", { class: "lead" }, verdict.more),
    cluster.versionDifference && h("p", { class: "note" }, sentence(cluster.versionDifference, cluster.nodes.map((node) => node.nodeId))),
    warnings(cluster.nodes),
    h("dl", { class: "figures" },
      figure("Names", number(cluster.nameCount)),
      figure("Changes per second", now ? number(Math.round(now.changes)) : "–", chart("changes")),
      figure("Response time", responseMs ? [decimal(responseMs), h("small", null, " ms")] : "–", chart("responseMs")),
      figure("Failed calls", errors ? `${decimal(errors * 100)} %` : "none"),
      !cluster.isOnPostgres && [backup(cluster.nodes), disk(cluster.nodes)], certificates(cluster.nodes), pending(cluster), format(cluster),
      cluster.sharedCount > 0 && figure("Shared names", count(cluster.sharedCount, "name"), note("see namestore-cli list --shared"))),
    !cluster.isOnPostgres && regions(cluster),
    h("h2", null, "Nodes"),
    table("Nodes", COLUMNS.filter((column) => column !== LAG || !cluster.isOnPostgres), cluster.nodes.map((node) => row(node, cluster))),
    cluster.isOnPostgres && [
      h("h2", null, "PostgreSQL"),
      table("PostgreSQL", POSTGRES_COLUMNS, cluster.nodes.filter((node) => node.postgres).map(postgresRow)),
    ],
    h("p", { class: "hint" }, !cluster.isOnPostgres && "A node's stale reads can be as old as its delay, plus half a second. ",
      "Response times and failed calls cover the last minute. Reads that a closed cluster refuses do not count as failed. The summary shows the slowest node. The charts start when you open this page, and show up to five minutes."),
  ];
}

// Shows each finding once. Its remedy follows the first semicolon, and appears once for all findings.
function warnings(nodes) {
  const remedies = new Map(), nodeIds = nodes.map((node) => node.nodeId);
  for (const node of nodes) {
    for (const warning of node.warnings) {
      const [finding, ...rest] = warning.split("; "), remedy = rest.join("; ");
      const key = remedy || finding, findings = remedies.get(key)?.findings ?? new Map();
      findings.set(finding, [...(findings.get(finding) ?? []), node.nodeId]);
      remedies.set(key, { remedy, findings });
    }
  }
  return remedies.size > 0 && h("section", { class: "warnings", "aria-labelledby": "warnings" },
    h("h2", { id: "warnings" }, count(remedies.size, "warning")),
    h("ul", null, [...remedies.values()].map(({ remedy, findings }) => h("li", null,
      [...findings].map(([finding, ids]) => h("div", null, !ids.every((id) => finding.split(" ").includes(id)) && [h("strong", null, ids.join(", ")), ": "], readable(finding, nodeIds))),
      remedy && h("div", { class: "hint" }, readable(remedy, nodeIds))))));
}

// Returns the node with the least value, among those that have one.
function least(nodes, what) {
  return nodes.filter((node) => typeof node[what] === "number").sort((a, b) => a[what] - b[what])[0];
}

function backup(nodes) {
  const ageS = least(nodes, "backupAgeS")?.backupAgeS;
  if (ageS !== undefined) return figure("Last backup", alarming(ageS < 1 ? "just now" : `${duration(ageS)} ago`, ageS > BACKUP_AGE_S_MAX));
  return nodes.some((node) => node.hasBackup)
    ? figure("Last backup", alarming("unknown", true), note("no node that answers has made one"))
    : figure("Last backup", "none", note("[backup] is not configured"));
}

function disk(nodes) {
  const node = least(nodes, "diskFreeBytes");
  if (!node) return figure("Free disk", "–");
  const gib = node.diskFreeBytes / 2 ** 30;
  const [value, unit] = gib >= 1 ? [gib, " GiB"] : [gib * 1024, " MiB"];
  return figure("Free disk", [decimal(value), h("small", null, unit)], nodes.length > 1 && note(`the least, on ${node.nodeId}`));
}

function certificates(nodes) {
  const node = least(nodes, "certificateExpiry");
  if (!node) return figure("Certificates", "none", note("TLS is not configured"));
  const leftS = node.certificateExpiry - Date.now() / 1000;
  const left = leftS <= 0 ? "expired" : leftS < 86400 ? `${duration(leftS)} left` : `${count(Math.floor(leftS / 86400), "day")} left`;
  return figure("Certificates", alarming(left, leftS < CERTIFICATE_LIFE_S_MIN), nodes.length > 1 && note(`the first to expire, on ${node.nodeId}`));
}

function pending({ claimCount, oldestClaimAgeSeconds: ageS }) {
  const isLate = ageS >= PENDING_S_MAX;
  return figure("Pending names", claimCount ? alarming(count(claimCount, "claim"), isLate) : "none",
    claimCount > 0 && note(`the oldest for ${duration(ageS)}`, isLate && "; see namestore-cli claims list"));
}

function format({ format: written, newestFormat }) {
  return written !== null && figure("Format of the log", written, written < newestFormat && note(`this release can write format ${newestFormat}`));
}

function alarming(value, isAlarming) {
  return h("span", { class: isAlarming && "state warning" }, value);
}

function note(...words) {
  return h("small", { class: "below" }, words);
}

function counts({ counts: found, hasMore }) {
  return found.length > 0 && h("section", { class: "counts" }, h("h2", null, "Namespaces"),
    h("dl", null, found.map(([namespace, names]) => h("div", null,
      h("dt", null, h("a", { href: `#/names?${new URLSearchParams({ begin: `${namespace}:` })}` }, text(namespace))),
      h("dd", null, count(names, "name"))))),
    hasMore && h("p", { class: "hint" }, `These are the first ${found.length}, in alphabetical order.`));
}

// Only Raft has a log in which a node can lag.
const LAG = { label: "Lag", number: true };
const COLUMNS = [
  { label: "Node" }, { label: "State" }, LAG, { label: "Delay", number: true },
  { label: "Busy", number: true }, { label: "Response time", number: true },
  { label: "Failed calls", number: true }, { label: "Uptime", number: true }, { label: "Version", number: true },
];
const STATES = {
  serving: ["good", "up"],
  "not-serving": ["warning", null],  // the node's health says why
  connected: ["warning", "connected, but no answer"],  // it hangs, or only the other nodes reach it
  unreachable: ["bad", "no answer"],
};

function row(node, { isOnPostgres }) {
  const [level, usualWord] = STATES[node.state];
  const word = usualWord ?? node.health;
  const role = node.state === "serving" && node.role ? node.role : node.isReplica ? `replica, ${word}` : word;
  const known = hasAnswered(node);
  const lag = node.lagEntries === null ? "unknown" : node.lagEntries === 0 ? "none" : number(node.lagEntries);
  return [
    [node.nodeId, h("small", null, [node.region, node.address].filter(Boolean).join(" · "))],
    [h("span", { class: `state ${level}` }, role, !node.isMember && ", not a member"), node.error && h("small", null, node.error.replace(`${node.address}: `, ""))],
    ...(isOnPostgres ? [] : [lag]),
    known ? delay(node.replicationDelayMs) : "–",
    known ? `${Math.round(node.busy * 100)} %` : "–",
    known && node.responseTimeMs ? `${decimal(node.responseTimeMs)} ms` : "–",
    known ? (node.errorRate ? `${decimal(node.errorRate * 100)} %` : "none") : "–",
    known ? duration(node.uptimeS) : "–",
    known ? node.version : "–",
  ];
}

const POSTGRES_COLUMNS = [
  { label: "Server" }, { label: "State" }, { label: "Schema" }, { label: "Seen from" },
  { label: "Round trip", number: true }, { label: "Connections", number: true },
];

function postgresRow({ postgres, nodeId }) {
  const [level, word] = STATES[postgres.connected ? "serving" : "unreachable"];
  return [
    [postgres.product, h("small", null, postgres.address)],
    h("span", { class: `state ${level}` }, word),
    postgres.schema,
    nodeId,
    postgres.connected ? `${decimal(postgres.roundTripMs)} ms` : "–",
    number(postgres.connections),
  ];
}

const REGION_COLUMNS = [
  { label: "Region" }, { label: "Voters up", number: true }, { label: "Replicas up", number: true },
  { label: "Longest delay", number: true },
];

// Shows each region in one row, if there are several.
function regions({ nodes, leaderId }) {
  const names = [...new Set(nodes.map((node) => node.region))].sort();
  const up = (some) => (some.length ? `${some.filter(isUp).length} of ${some.length}` : "–");
  return names.length > 1 && [
    h("h2", null, "Regions"),
    table("Regions", REGION_COLUMNS, names.map((name) => {
      const here = nodes.filter((node) => node.region === name);
      return [
        [name || "unknown", here.some((node) => node.nodeId === leaderId) && h("small", null, "has the leader")],
        up(here.filter((node) => node.isVoter)),
        up(here.filter((node) => node.isReplica)),
        here.some(hasAnswered) ? delay(most({ nodes: here }, "replicationDelayMs")) : "–",
      ];
    })),
  ];
}

function hasAnswered(node) {
  return node.health !== undefined;
}

function isUp(node) {
  return node.state === "serving";
}

function delay(ms) {
  return `${number(Math.round(ms))} ms`;
}

function figure(label, value, ...more) {
  return h("div", null, h("dt", null, label), h("dd", null, value, more));
}

// Draws a value over time as a line.
function chart(what) {
  const width = 120, height = 28, from = seen[0]?.at, span = seen.at(-1)?.at - from;
  const highest = Math.max(...seen.map((each) => each[what]), 0);
  if (seen.length < 5 || highest === 0) return null;
  const points = seen.map((each) => {
    const x = ((each.at - from) / span) * width;
    return `${x.toFixed(1)} ${(height - 1 - (each[what] / highest) * (height - 3)).toFixed(1)}`;
  });
  return h("svg", { viewBox: `0 0 ${width} ${height}`, preserveAspectRatio: "none", "aria-hidden": "true" },
    h("path", { d: `M${points.join("L")}`, "vector-effect": "non-scaling-stroke" }));
}

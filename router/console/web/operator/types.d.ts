// The fields of the control plane's responses that the console reads. They are defined and documented in
// control-plane/api, control-plane/hosting and crates/model/src/api. Times are milliseconds since the epoch.

/** A Rust enum is the name of its variant, or an object that maps that name to the variant's data. */
export type Variant = string | Record<string, { why?: string; by?: Variant }>;
export type Amounts = Record<string, number | null | undefined>;
export type Dimension = "accounts" | "bytes" | "objects" | "requests";

export interface Problem {
  severity: "warning" | "outage";
  kind: string;
  subject: string;
  what: string;
  tenants: string;
  since: number;
  help: string;
}

export interface Health {
  at: number;
  asked: string;
  problems: Problem[];
  backups: string;
  notices?: string[];
}

export interface Fleet {
  cells: FleetCell[];
  headroom: { region: string; blueprint: string; percent: number }[];
}

interface CellSummary {
  cell: string;
  region: string;
  blueprint: string;
  state: Variant;
  down?: string | null;
  certificate: "none" | "waived" | "standalone" | { held: { expires_at: number } };
}

export interface FleetCell extends CellSummary {
  build: string | null;
  ready: number;
  nodes: number;
  dimensions: { dimension: Dimension; used: number; capacity: number; soft_limit: number }[];
  drain_running?: boolean;
  next: string;
}

export interface Cell extends CellSummary {
  nodes: { node: number; az: string; s3: string }[];
  replacement: { old: number; new: number; step: string } | null;
  accounts: number;
  created_at: number;
  capacity: Record<Dimension, number>;
  refuses: string | null;
  operation: number | null;
}

export interface NodeAnswer {
  node: number;
  unreachable: string | null;
}

export interface NodeDisk {
  path: string;
  state: string;
  why: string | null;
  has_index: boolean;
  full: boolean;
  free_bytes: number | null;
  live_bytes: number;
  read: { samples: number; p99_microseconds: number };
}

export interface SpaceBreakdown {
  object_bytes: number;
  undo_log_bytes: number;
  garbage_bytes: number;
  index_bytes: number;
  spare_bytes: number;
  reserve_bytes: number;
  other_bytes: number;
  free_bytes: number;
}

export interface UndoLogReach {
  days: number;
  seconds: number;
  is_shortened: boolean;
  bytes: number;
}

export interface NodeStorage extends NodeAnswer {
  slow: string[];
  storage: {
    disk: { condition: Variant; full: boolean; free_bytes: number | null };
    disks?: NodeDisk[];
    /** Absent if it is unknown. */
    space?: SpaceBreakdown;
    shortened_undo_logs?: { accounts: number; shortest_seconds: number };
    extents: { live: number; dead: number }[];
    missing: number;
    corrupt: number;
    scrub: { whole_since: number | null };
  } | null;
}

export interface AccountLoad {
  account: string;
  units: number;
  waited_ms: number;
  refused: number;
}

export interface NodeLoad extends NodeAnswer {
  load: {
    limit_units: number;
    held_units: number;
    queued: number;
    answered: number;
    refused: Record<string, number>;
    accounts: AccountLoad[];
  } | null;
}

export interface Job {
  job: string;
  state: "working" | "waiting" | "ended";
  doing?: string;
  progress: Record<string, number>;
  last_step: number | null;
  failures: number;
  last_error: { why: string } | null;
}

export interface NodeJobs extends NodeAnswer {
  jobs: { jobs: Job[] } | null;
}

export interface Criterion {
  phase: string;
  what: string;
  found: number;
  threshold: { at_least: number } | { at_most: number };
}

export interface Statement {
  blueprint: string;
  build: string;
  profile: string;
  issued: number;
  machine: { cpus: number; cpu_model: string; memory_bytes: number; shared_with_load_test: boolean };
  phases: { phase: string; figures: Record<string, number | undefined> }[];
  criteria: Criterion[];
}

export interface PhaseTrace {
  phase: string;
  ticks: Record<string, number>[];
  steps: Record<string, number>[];
  events: { at_ms: number; what: string }[];
  notes: string[];
}

export interface Operation {
  kind: string;
  state: Variant;
  steps: { at: number; what: string }[];
  by: string;
}

export interface Account {
  account_id: string;
  display_name: string;
  email: string;
  cell: string;
  state: string;
  created_at: number;
  limits: Amounts;
  limits_in_force: boolean;
  quota: Amounts;
  reserved: Amounts;
  regions: string[];
  buckets: number;
  restorable_until?: number;
  endpoints?: string[];
}

export interface RootKey {
  access_key_id: string;
  created_at: number;
  disabled: boolean;
}

export interface CreatedKey {
  account_id: string;
  access_key_id: string;
  secret_access_key: string;
}

export interface CreatedAccount extends CreatedKey {
  display_name: string;
  cell: string;
  endpoints?: string[];
}

export interface UsageReport {
  accounts: {
    account_id: string;
    display_name: string;
    buckets: { periods: Record<string, number>[] }[];
    current?: { stored_bytes: number };
    undo_log?: UndoLogReach;
  }[];
}

export interface HostDisk {
  path: string;
  free_bytes: number;
  /** Older agents report 0. */
  total_bytes: number;
  nodes: string[];
}

export interface Host {
  name: string;
  az: string;
  address: string;
  roles: { control_plane: boolean; router: boolean };
  state: string;
  waits_for: string[];
  build: string;
  nodes: { cell: string; node: { node: number } }[];
  /** By the name of the node. A disk without `bytes` belongs to that node alone. */
  allocations?: Record<string, { disks: { path: string; bytes: number | null }[] }>;
  replaced_by?: string;
  machine: { cores: number; memory_bytes: number };
  report: { disks: HostDisk[]; processes: { name: string }[] } | null;
}

export interface Move {
  account_id: string;
  from: string;
  to: string | null;
  state: string;
  why: string | null;
  since: number;
  pause_ms: number | null;
  is_failover?: boolean;
  progress: { objects: number; bytes: number; bytes_copied: number; lag: number; seconds_left: number } | null;
}

export interface KeptCopy {
  account_id: string;
  cell: string;
  until: number;
  follows: boolean;
  why: string | null;
}

export interface AccountBackup {
  account_id: string;
  last: { at: number; objects: number; bytes: number } | null;
  due: number;
  why: string | null;
}

export interface Backups {
  target: { to: string; every_hours: number; full_days: number; keep_days: number } | null;
  scopes: ("all" | { cell: string })[];
  accounts: AccountBackup[];
  last_good_drill: { began: number; what: { drill: { to: string | null } } } | null;
}

export interface Standby {
  account_id: string;
  home: string | null;
  cell: string;
  region: string;
  state: string;
  lag_changes: number | null;
  lag_ms: number | null;
  in_sync: { at: number } | null;
  why: string | null;
}

export type Wave = string | { new_cell: { cell: string } } | { first_node: { process: string } } | { cells: string[] };

export interface Rollout {
  build: string;
  usual: string;
  has_new_format: boolean;
  state: Variant;
  waves: Wave[];
  progress: string;
  operation: number;
}

export interface RolloutStatus {
  rollout: Rollout | null;
  builds: Record<string, string[]>;
  unproven: string[];
}

export interface Budget {
  allowed: number;
  requests: number;
  bad: number;
  left: number | null;
}

export interface CellSlo {
  cell: string;
  probed_at: number | null;
  availability: Budget;
  latency: Budget;
  breaches: { from: number; to: number; failed: number; slow: number; symptom: string; cause: string | null }[];
}

export interface AuditEntry {
  sequence: number;
  at: number;
  who: string;
  command: string;
  target: string;
  before: string | null;
  after: string | null;
}

export interface TenantChange {
  at: number;
  account: string;
  who: string;
  person?: string;
  address?: string;
  action: string;
  target: string;
  object?: string;
  uncertain?: boolean;
}

/** The response of each GET endpoint. */
export interface Responses {
  accounts: Account[];
  "accounts/{id}": Account;
  "accounts/{id}/backups/progress": { copied_bytes: number; total_bytes: number | null };
  "accounts/{id}/keys": RootKey[];
  "accounts/{id}/usage": UsageReport;
  audit: AuditEntry[];
  "audit/requests": { changes: TenantChange[]; more_before: number | null; gaps: string[] };
  backups: Backups;
  cells: Cell[];
  "cells/{id}": Cell;
  "cells/{id}/blueprint": { account_limits?: Amounts };
  "cells/{id}/certificate": { statement: Statement; signature: { key: string } };
  "cells/{id}/certificate/trace": { phases: PhaseTrace[] };
  "cells/{id}/jobs": NodeJobs[];
  "cells/{id}/load": { nodes: NodeLoad[] };
  "cells/{id}/storage": { nodes: NodeStorage[] };
  "cells/{id}/usage": UsageReport;
  "damaged-objects": { account_id: string }[];
  fleet: Fleet;
  health: Health;
  hosts: Host[];
  moves: { moves: Move[]; copies: KeptCopy[] };
  "operations/{id}": Operation;
  rollout: RolloutStatus;
  slo: { cells: CellSlo[] };
  standbys: Standby[];
  status: { restore_days?: number };
}

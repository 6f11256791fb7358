// The response of `overview`. The crate `health` defines it and computes its findings.

import { get } from './api.js';

/**
 * etcd members report only some of these fields.
 * @typedef {{ program: string, leader?: string, applied?: number, revision?: string, keys?: number, v2Keys?: number,
 *   size?: number, quota?: number, memory?: number, memoryLimit?: number, backups?: Backups | null,
 *   isReadReplica?: boolean, state?: { name: string, reason?: string }, history?: string,
 *   syncSeconds: number | null, roundTripSeconds: number | null, witness?: { url: string } }} Report
 */
/**
 * @typedef {{ url: string, isEncrypted: boolean, revision: string | null, behindSeconds: number,
 *   verifiedSeconds: number | null }} Backups
 * @typedef {{ id: string, name: string, peerURLs: string[], clientURLs: string[], dialURLs?: string[],
 *   isLearner: boolean, report: Report | null, error: string | null }} Member
 * @typedef {{ time: number, reads: number, writes: number, syncs: number[], roundTrips: number[],
 *   size: number, memory: number }} Sample
 * @typedef {{ severity: 'critical' | 'warning' | 'advice', kind: string, message: string,
 *   remedy: string, advice: string, commands: string[], values: string[],
 *   alternative?: { remedy: string, advice: string, commands: string[] }, largestPrefixes?: string[] }} Finding
 * @typedef {{ health: 'healthy' | 'degraded' | 'unavailable', leader: string | null,
 *   failuresTolerated: number | null, failuresToleratedWithout?: Record<string, number>,
 *   findings: Finding[], self?: string, members: Member[],
 *   alarms: { member: string, kind: string }[], hour?: Sample[],
 *   slow?: { time: number, method: string, seconds: number, cause: string | null }[] }} Overview
 */

/** @param {AbortSignal} [signal] @returns {Promise<Overview>} */
export const readOverview = (signal) => get('overview', signal);

/** @param {Member} member */
export const nameOf = (member) => member.name || member.id;

/** The first client URL that a browser can open. @param {Member} member */
export const urlOf = (member) => (member.dialURLs ?? member.clientURLs).find((url) => /^https?:\/\//.test(url));

/** @param {Member} member */
export const consoleOf = (member) => urlOf(member) && `${urlOf(member)}/console/`;

/** @param {Overview} overview */
export const leaderOf = ({ members, leader }) => members.find(({ id }) => id === leader);

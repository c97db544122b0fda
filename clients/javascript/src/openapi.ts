// Generated from /openapi.json by tools/javascript_types.py. Do not edit.

export interface paths {
    "/v1/names/{name}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns the record of a name. */
        get: operations["Lookup"];
        /** Registers a name if it is free. */
        put: operations["Register"];
        post?: never;
        /** Releases a name. */
        delete: operations["Release"];
        options?: never;
        head?: never;
        /** Changes the payload, the owner, or both. */
        patch: operations["Update"];
        trace?: never;
    };
    "/v1/names/{from_name}:rename": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Registers another name and releases this one, in one step. */
        post: operations["Rename"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/names/{name}:confirm": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Makes a reservation permanent. */
        post: operations["Confirm"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/names/{name}/history": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns who held a name and when. */
        get: operations["History"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/names": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists names by prefix and by owner, page by page. */
        get: operations["List"];
        put?: never;
        /** Registers a post under the slug of its author, one from its title, or a SHA. */
        post: operations["RegisterSlug"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/owners:erase": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Releases the names of an owner, and removes its data from the history. */
        post: operations["Erase"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/claims/{claim_id}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        /** Makes the new and the old name of a row pending, inside its transaction. */
        put: operations["Claim"];
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/claims:settle": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Confirms or releases the names of claims whose transactions have ended. */
        post: operations["Settle"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/claims": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the claims that are not settled. */
        get: operations["ListClaims"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/names:batch": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Registers up to 1000 names, independently, all or nothing, or the first available. */
        post: operations["RegisterMany"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/names:check": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        get?: never;
        put?: never;
        /** Says for up to 1000 names whether they would be granted, and writes nothing. */
        post: operations["Check"];
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/names:suggest": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns available names that are like a given one. */
        get: operations["Suggest"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/events": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Sends every change once and in order, as server-sent events. */
        get: operations["Watch"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/status": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns one node's own view of the cluster. */
        get: operations["Status"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/namespaces": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Lists the namespaces that have a policy. */
        get: operations["ListNamespaces"];
        put?: never;
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
    "/v1/namespaces/{name}": {
        parameters: {
            query?: never;
            header?: never;
            path?: never;
            cookie?: never;
        };
        /** Returns a namespace and its policy. */
        get: operations["GetNamespace"];
        /** Sets the policy of a namespace, or only checks existing names against it. */
        put: operations["PutNamespace"];
        post?: never;
        delete?: never;
        options?: never;
        head?: never;
        patch?: never;
        trace?: never;
    };
}
export type webhooks = Record<string, never>;
export interface components {
    schemas: {
        NameRecord: {
            name: string;
            displayName: string;
            owner: string;
            payload: string;
            createRevision: string;
            modRevision: string;
            /** Format: date-time */
            createTime?: string;
            /** Format: date-time */
            expireTime?: string;
            database: string;
            pending: boolean;
            movingFrom: string;
        };
        PolicyDetails: {
            rule: string;
            limit: number;
            character: string;
            allowed: string;
        };
        HoldBack: {
            percent: number;
            minimumS: string;
            maximumS: string;
        };
        Policy: {
            /** @enum {string} */
            profile: "EXACT" | "SLUG" | "USERNAME" | "EMAIL";
            characters: string;
            requireLetter: boolean;
            safeStart: boolean;
            livingLettersOnly: boolean;
            scoped: boolean;
            lengthMin: number;
            lengthMax: number;
            squeeze: boolean;
            lookAlikes: boolean;
            reserved: string[];
            reservedShipped: boolean;
            holdBack?: components["schemas"]["HoldBack"];
            heldBackPerOwnerMax?: number;
            redirectAfterRename: boolean;
            namesPerOwnerMax?: number;
            indexOwners: boolean;
            reservationDefaultS: string;
            reservationLongestS: string;
            emailTagDomains: string[];
            emailDotlessDomains: string[];
            emailAnyDotsDomains: string[];
            emailDomainAliases: string[];
            exclusionGroup: string;
            namesMax?: number;
        };
        Namespace: {
            name: string;
            policyVersion: string;
            policy?: components["schemas"]["Policy"];
            pendingVersion: string;
            pendingPolicy?: components["schemas"]["Policy"];
            pendingThrough: string;
        };
        PolicyConflict: {
            /** @enum {string} */
            kind: "INVALID" | "MOVED" | "EQUAL" | "LOOK_ALIKE" | "EXCLUDED";
            name: string;
            other: string;
            message: string;
        };
        /** @description An error or a refusal (RFC 9457). docs/errors.md explains the reasons. */
        Problem: {
            title: string;
            status: number;
            detail: string;
            /** @enum {string} */
            reason: "CHANGE_UNDER_WAY" | "CLUSTER_CLOSED" | "CONFUSABLE" | "EXCLUDED" | "HELD_BACK" | "INVALID_ARGUMENT" | "INVALID_BY_POLICY" | "INVALID_NAME" | "NAMESPACE_FULL" | "NAME_NOT_FOUND" | "NOT_IMPLEMENTED" | "NOT_OWNER" | "NO_DATABASE" | "NO_LEADER" | "NO_QUORUM" | "OUTCOME_UNKNOWN" | "OVERLOADED" | "OWNER_LIMIT" | "PERMISSION_DENIED" | "REQUEST_ID_REUSED" | "RESERVED_WORD" | "REVISION_COMPACTED" | "SHUTTING_DOWN" | "STALE_FENCE" | "TAKEN" | "UNAUTHENTICATED";
            /** @enum {string} */
            retry: "safe" | "same-id" | "never";
            field?: string;
            idempotencyKey?: string;
            createRevision?: string;
            oldestRevision?: string;
            newestRevision?: string;
            policyVersion?: string;
            retryAfterMs?: string;
            /** @enum {string} */
            refusal?: "TAKEN" | "RESERVED_WORD" | "CONFUSABLE" | "HELD_BACK" | "OWNER_LIMIT" | "INVALID_BY_POLICY" | "EXCLUDED" | "NAMESPACE_FULL";
            record?: components["schemas"]["NameRecord"];
            revision?: string;
            /** Format: date-time */
            until?: string;
            inWay?: string;
            message?: string;
            policyReason?: string;
            policyDetails?: components["schemas"]["PolicyDetails"];
            redirect?: components["schemas"]["NameRecord"];
            namespace?: components["schemas"]["Namespace"];
            conflicts?: components["schemas"]["PolicyConflict"][];
            conflictCount?: string;
        };
        ReleaseResponse: {
            released: boolean;
            revision: string;
        };
        HistoryResponseHolding: {
            owner: string;
            /** Format: date-time */
            fromTime: string;
            /** Format: date-time */
            toTime?: string;
            createRevision: string;
            /** @enum {string} */
            endedBy?: "REGISTERED" | "RELEASED" | "UPDATED" | "CONFIRMED" | "EXPIRED" | "RENAMED" | "RENAMED_AWAY" | "HANDED_OVER" | "POLICY_PENDING" | "POLICY_ACTIVE" | "POLICY_ABANDONED" | "PROGRESS" | "ERASED";
            endRevision: string;
            by: string;
            endCaller: string;
            override: boolean;
            skippedHoldBack: boolean;
            renamedFrom: string;
            renamedTo: string;
        };
        HistoryResponse: {
            holdings: components["schemas"]["HistoryResponseHolding"][];
            revision: string;
            oldestRevision: string;
        };
        ListResponse: {
            records: components["schemas"]["NameRecord"][];
            nextPageToken: string;
            revision: string;
        };
        EraseResponse: {
            released: string;
            revision: string;
        };
        ClaimResponse: {
            claimed: boolean;
            record?: components["schemas"]["NameRecord"];
            /** @enum {string} */
            refusal?: "TAKEN" | "RESERVED_WORD" | "CONFUSABLE" | "HELD_BACK" | "OWNER_LIMIT" | "INVALID_BY_POLICY" | "EXCLUDED" | "NAMESPACE_FULL";
            revision: string;
            /** Format: date-time */
            until?: string;
            inWay: string;
            message: string;
            policyReason: string;
            policyDetails?: components["schemas"]["PolicyDetails"];
        };
        SettleResponse: {
            settled: string[];
            revision: string;
        };
        OpenClaim: {
            claimId: string;
            database: string;
            owner: string;
            name: string;
            oldName: string;
            /** Format: date-time */
            createTime: string;
        };
        ListClaimsResponse: {
            claims: components["schemas"]["OpenClaim"][];
            nextPageToken: string;
        };
        RegisterResponse: {
            registered: boolean;
            /** @enum {string} */
            refusal?: "TAKEN" | "RESERVED_WORD" | "CONFUSABLE" | "HELD_BACK" | "OWNER_LIMIT" | "INVALID_BY_POLICY" | "EXCLUDED" | "NAMESPACE_FULL";
            record?: components["schemas"]["NameRecord"];
            revision: string;
            /** Format: date-time */
            until?: string;
            inWay: string;
            message: string;
            policyReason: string;
            policyDetails?: components["schemas"]["PolicyDetails"];
        };
        GrantedInOrder: {
            firstRevision: string;
            /** Format: date-time */
            createTime?: string;
            names: string[];
            expireTimesMs: string[];
        };
        RegisterManyResponse: {
            results: components["schemas"]["RegisterResponse"][];
            places: number[];
            granted?: components["schemas"]["GrantedInOrder"];
        };
        RegisterRequest: {
            /** @description namespace:label. The label has at most 512 bytes of UTF-8. */
            name: string;
            /** @description At most 256 bytes of UTF-8. */
            owner?: string | null;
            /** @description At most 64 bytes, in base64. */
            requestId?: string | null;
            /** @description More than 0 seconds, such as "60s". Absent: permanent. */
            ttl?: string | null;
            defaultTtl?: boolean | null;
            /** @description At most 1024 bytes, in base64. */
            payload?: string | null;
            override?: boolean | null;
        };
        CheckResponseResult: {
            name: string;
            available: boolean;
            /** @enum {string} */
            refusal?: "TAKEN" | "RESERVED_WORD" | "CONFUSABLE" | "HELD_BACK" | "OWNER_LIMIT" | "INVALID_BY_POLICY" | "EXCLUDED" | "NAMESPACE_FULL";
            inWay: string;
            /** Format: date-time */
            until?: string;
            message: string;
            policyReason: string;
            policyDetails?: components["schemas"]["PolicyDetails"];
        };
        CheckResponse: {
            results: components["schemas"]["CheckResponseResult"][];
            revision: string;
        };
        Event: {
            revision: string;
            /** @enum {string} */
            kind: "REGISTERED" | "RELEASED" | "UPDATED" | "CONFIRMED" | "EXPIRED" | "RENAMED" | "RENAMED_AWAY" | "HANDED_OVER" | "POLICY_PENDING" | "POLICY_ACTIVE" | "POLICY_ABANDONED" | "PROGRESS" | "ERASED";
            record?: components["schemas"]["NameRecord"];
            /** Format: date-time */
            time: string;
            otherName?: string;
            namespace?: string;
            caughtUp?: boolean;
            by?: string;
            override?: boolean;
            createRevision?: string;
        };
        PeerStatus: {
            nodeId: string;
            connected: boolean;
            lagEntries?: string;
            matchIndex?: string;
            silentMs?: string;
        };
        Member: {
            nodeId: string;
            raftAddress: string;
            grpcAddress: string;
            voter: boolean;
            replica: boolean;
            region: string;
        };
        RaftStatus: {
            /** @enum {string} */
            role: "FOLLOWER" | "CANDIDATE" | "LEADER" | "LEARNER" | "REPLICA";
            term: string;
            commitIndex: string;
            appliedIndex: string;
            hasQuorum: boolean;
            /** Format: date-time */
            lastHeartbeat?: string;
            peers: components["schemas"]["PeerStatus"][];
            members: components["schemas"]["Member"][];
            vacantSeats: string[];
        };
        DatabaseStatus: {
            product: string;
            address: string;
            schema: string;
            roundTripMs: number;
            connections: number;
            connected: boolean;
            isWriter: boolean;
        };
        Closure: {
            /** Format: date-time */
            missingAfter?: string;
            missingAfterRevision: string;
            cause: string;
        };
        StatusResponse: {
            nodeId: string;
            clusterName: string;
            raft?: components["schemas"]["RaftStatus"];
            database?: components["schemas"]["DatabaseStatus"];
            leaderId: string;
            leaderGrpcAddress: string;
            revision: string;
            nameCount: string;
            responseTimeMsMean: number;
            errorRate: number;
            region: string;
            uptime: string;
            version: string;
            warnings: string[];
            watchers: number;
            notServing: boolean;
            clusterId: string;
            replicationDelayMs: number;
            damaged: boolean;
            claimCount: string;
            oldestClaimAge?: string;
            closure?: components["schemas"]["Closure"];
            busy: number;
            hasBackup: boolean;
            backupAge?: string;
            diskFreeBytes?: string;
            /** Format: date-time */
            certificateExpireTime?: string;
            predecessorIds: string[];
            hasErasedData: boolean;
        };
        ListNamespacesResponse: {
            namespaces: components["schemas"]["Namespace"][];
            nextPageToken: string;
        };
        PutNamespaceResponse: {
            namespace: components["schemas"]["Namespace"];
            accepted: boolean;
            conflicts: components["schemas"]["PolicyConflict"][];
            conflictCount: string;
            revision: string;
        };
        HoldBackRequest: {
            percent?: number | string | null;
            minimumS?: number | string | null;
            maximumS?: number | string | null;
        };
        PolicyRequest: {
            profile?: ("EXACT" | "SLUG" | "USERNAME" | "EMAIL") | null;
            characters?: string | null;
            requireLetter?: boolean | null;
            safeStart?: boolean | null;
            livingLettersOnly?: boolean | null;
            scoped?: boolean | null;
            lengthMin?: number | string | null;
            lengthMax?: number | string | null;
            squeeze?: boolean | null;
            lookAlikes?: boolean | null;
            reserved?: string[] | null;
            reservedShipped?: boolean | null;
            holdBack?: components["schemas"]["HoldBackRequest"] | null;
            heldBackPerOwnerMax?: number | string | null;
            redirectAfterRename?: boolean | null;
            namesPerOwnerMax?: number | string | null;
            indexOwners?: boolean | null;
            reservationDefaultS?: number | string | null;
            reservationLongestS?: number | string | null;
            emailTagDomains?: string[] | null;
            emailDotlessDomains?: string[] | null;
            emailAnyDotsDomains?: string[] | null;
            emailDomainAliases?: string[] | null;
            exclusionGroup?: string | null;
            namesMax?: number | string | null;
            preset?: ("username" | "slug" | "email") | null;
        };
    };
    responses: never;
    parameters: never;
    requestBodies: never;
    headers: never;
    pathItems: never;
}
export type $defs = Record<string, never>;
export interface operations {
    Lookup: {
        parameters: {
            query?: {
                consistency?: "linearizable" | "stale";
                min_revision?: string;
                max_staleness?: string;
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description OK */
            200: {
                headers: {
                    "Namestore-Revision": string;
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NameRecord"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    Register: {
        parameters: {
            query?: {
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: {
                /** @description The same for all retries of a call. */
                "Idempotency-Key"?: string;
            };
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                "application/json": {
                    /** @description At most 256 bytes of UTF-8. */
                    owner?: string | null;
                    /** @description More than 0 seconds, such as "60s". Absent: permanent. */
                    ttl?: string | null;
                    defaultTtl?: boolean | null;
                    /** @description At most 1024 bytes, in base64. */
                    payload?: string | null;
                    override?: boolean | null;
                };
            };
        };
        responses: {
            /** @description Created */
            201: {
                headers: {
                    "Namestore-Revision": string;
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NameRecord"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    Release: {
        parameters: {
            query?: {
                owner?: string;
                create_revision?: string;
                repair?: boolean;
                skip_hold_back?: boolean;
                mod_revision?: string;
                reconciling?: boolean;
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: {
                /** @description The same for all retries of a call. */
                "Idempotency-Key"?: string;
            };
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description OK */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ReleaseResponse"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    Update: {
        parameters: {
            query?: {
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: {
                /** @description The same for all retries of a call. */
                "Idempotency-Key"?: string;
            };
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                "application/json": {
                    /** @description At most 256 bytes of UTF-8. */
                    owner?: string | null;
                    /** @description At most 1024 bytes, in base64. */
                    payload?: string | null;
                    /** @description At most 256 bytes of UTF-8. */
                    newOwner?: string | null;
                    /** @description A fence: the record must have this revision, which is at least 1. */
                    createRevision?: number | string | null;
                    repair?: boolean | null;
                    /** @description A fence: the record must have this revision, which is at least 1. */
                    modRevision?: number | string | null;
                    database?: string | null;
                    movingFrom?: string | null;
                };
            };
        };
        responses: {
            /** @description OK */
            200: {
                headers: {
                    "Namestore-Revision": string;
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NameRecord"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    Rename: {
        parameters: {
            query?: {
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: {
                /** @description The same for all retries of a call. */
                "Idempotency-Key"?: string;
            };
            path: {
                from_name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                "application/json": {
                    /** @description namespace:label. The label has at most 512 bytes of UTF-8. */
                    toName: string;
                    /** @description At most 256 bytes of UTF-8. */
                    owner?: string | null;
                    /** @description A fence: the record must have this revision, which is at least 1. */
                    createRevision?: number | string | null;
                    override?: boolean | null;
                    skipHoldBack?: boolean | null;
                };
            };
        };
        responses: {
            /** @description OK */
            200: {
                headers: {
                    "Namestore-Revision": string;
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NameRecord"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    Confirm: {
        parameters: {
            query?: {
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: {
                /** @description The same for all retries of a call. */
                "Idempotency-Key"?: string;
            };
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                "application/json": {
                    /** @description At most 256 bytes of UTF-8. */
                    owner?: string | null;
                    /** @description A fence: the record must have this revision, which is at least 1. */
                    createRevision?: number | string | null;
                    repair?: boolean | null;
                };
            };
        };
        responses: {
            /** @description OK */
            200: {
                headers: {
                    "Namestore-Revision": string;
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NameRecord"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    History: {
        parameters: {
            query?: {
                consistency?: "linearizable" | "stale";
                min_revision?: string;
                max_staleness?: string;
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description OK */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["HistoryResponse"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    List: {
        parameters: {
            query?: {
                prefix?: string;
                page_size?: number;
                page_token?: string;
                consistency?: "linearizable" | "stale";
                min_revision?: string;
                max_staleness?: string;
                owner?: string;
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description OK */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ListResponse"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    RegisterSlug: {
        parameters: {
            query: {
                prefix: string;
                slug?: string;
                title?: string;
                short?: boolean;
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: {
                /** @description The same for all retries of a call. */
                "Idempotency-Key"?: string;
            };
            path?: never;
            cookie?: never;
        };
        requestBody: {
            content: {
                "application/json": {
                    /** @description At most 256 bytes of UTF-8. */
                    owner?: string | null;
                    /** @description More than 0 seconds, such as "60s". Absent: permanent. */
                    ttl?: string | null;
                    defaultTtl?: boolean | null;
                    /** @description At most 1024 bytes, in base64. */
                    payload?: string | null;
                    override?: boolean | null;
                };
            };
        };
        responses: {
            /** @description Created */
            201: {
                headers: {
                    Location: string;
                    "Namestore-Revision": string;
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["NameRecord"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    Erase: {
        parameters: {
            query?: {
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: {
                /** @description The same for all retries of a call. */
                "Idempotency-Key"?: string;
            };
            path?: never;
            cookie?: never;
        };
        requestBody: {
            content: {
                "application/json": {
                    /** @description At most 256 bytes of UTF-8. */
                    owner: string;
                    namespace?: string | null;
                    purge?: boolean | null;
                };
            };
        };
        responses: {
            /** @description OK */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["EraseResponse"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    Claim: {
        parameters: {
            query?: {
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: {
                /** @description The same for all retries of a call. */
                "Idempotency-Key"?: string;
            };
            path: {
                claim_id: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                "application/json": {
                    database: string;
                    /** @description At most 256 bytes of UTF-8. */
                    owner?: string | null;
                    names?: string[] | null;
                    /** @description namespace:label. The label has at most 512 bytes of UTF-8. */
                    oldName?: string | null;
                    follows?: string[] | null;
                    fromDatabase?: string | null;
                    override?: boolean | null;
                    skipHoldBack?: boolean | null;
                    skipRedirect?: boolean | null;
                };
            };
        };
        responses: {
            /** @description OK */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ClaimResponse"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    Settle: {
        parameters: {
            query?: {
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: {
                /** @description The same for all retries of a call. */
                "Idempotency-Key"?: string;
            };
            path?: never;
            cookie?: never;
        };
        requestBody: {
            content: {
                "application/json": {
                    database: string;
                    committed?: string[] | null;
                    rolledBack?: string[] | null;
                };
            };
        };
        responses: {
            /** @description OK */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["SettleResponse"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    ListClaims: {
        parameters: {
            query?: {
                database?: string;
                page_token?: string;
                names?: string[];
                owner?: string;
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description OK */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ListClaimsResponse"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    RegisterMany: {
        parameters: {
            query?: {
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: {
                /** @description The same for all retries of a call. */
                "Idempotency-Key"?: string;
            };
            path?: never;
            cookie?: never;
        };
        requestBody: {
            content: {
                "application/json": {
                    requests?: components["schemas"]["RegisterRequest"][] | null;
                    mode?: ("INDEPENDENT" | "ALL_OR_NOTHING" | "FIRST") | null;
                    names?: string[] | null;
                    /** @description At most 256 bytes of UTF-8. */
                    owner?: string | null;
                    /** @description At most 1024 bytes, in base64. */
                    payload?: string | null;
                    override?: boolean | null;
                    shortAnswer?: boolean | null;
                    repair?: boolean | null;
                    database?: string | null;
                    reconciling?: boolean | null;
                };
            };
        };
        responses: {
            /** @description OK */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["RegisterManyResponse"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    Check: {
        parameters: {
            query?: {
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody: {
            content: {
                "application/json": {
                    names: string[];
                    /** @description At most 256 bytes of UTF-8. */
                    owner?: string | null;
                    consistency?: ("LINEARIZABLE" | "STALE") | null;
                    minRevision?: number | string | null;
                    maxStaleness?: string | null;
                    override?: boolean | null;
                };
            };
        };
        responses: {
            /** @description OK */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CheckResponse"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    Suggest: {
        parameters: {
            query: {
                owner?: string;
                consistency?: "linearizable" | "stale";
                min_revision?: string;
                max_staleness?: string;
                override?: boolean;
                name: string;
                count?: number;
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description OK */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["CheckResponse"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    Watch: {
        parameters: {
            query?: {
                prefix?: string;
                from_revision?: string;
                squash?: boolean;
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: {
                /** @description Continues after this event. */
                "Last-Event-ID"?: string;
            };
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description OK */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "text/event-stream": {
                        id?: string;
                        event?: string;
                        data?: string;
                    };
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    Status: {
        parameters: {
            query?: {
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description OK */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["StatusResponse"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    ListNamespaces: {
        parameters: {
            query?: {
                page_token?: string;
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: never;
            path?: never;
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description OK */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["ListNamespacesResponse"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    GetNamespace: {
        parameters: {
            query?: {
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: never;
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody?: never;
        responses: {
            /** @description OK */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["Namespace"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
    PutNamespace: {
        parameters: {
            query?: {
                expected_version?: string;
                dry_run?: boolean;
                keep_look_alikes?: boolean;
                /** @description Seconds that the call may take. */
                timeout?: number;
            };
            header?: {
                /** @description The same for all retries of a call. */
                "Idempotency-Key"?: string;
            };
            path: {
                name: string;
            };
            cookie?: never;
        };
        requestBody: {
            content: {
                "application/json": {
                    policy?: components["schemas"]["PolicyRequest"] | null;
                };
            };
        };
        responses: {
            /** @description OK */
            200: {
                headers: {
                    [name: string]: unknown;
                };
                content: {
                    "application/json": components["schemas"]["PutNamespaceResponse"];
                };
            };
            /** @description An error or a refusal */
            default: {
                headers: {
                    "Retry-After"?: number;
                    [name: string]: unknown;
                };
                content: {
                    "application/problem+json": components["schemas"]["Problem"];
                };
            };
        };
    };
}

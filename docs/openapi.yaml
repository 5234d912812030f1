# tests/query/api/openapi.rs compares the paths, methods and parameters with the router.
openapi: "3.1.0"
info:
  title: Skein HTTP API
  version: "1"
  license:
    name: Apache-2.0
    identifier: Apache-2.0
  description: |
    The query port of Skein. Spans go to the OTLP receivers, which have their own ports.

    - `http_api_prefix` precedes the paths that begin with `/api`, `/jaeger` or `/prometheus`.
    - Query endpoints reject unknown parameters with 400. Those of traces, search, metrics and analysis also take their parameters as a posted form.
    - Tempo's JSON omits fields that have their default value.
    - Credentials are needed only if `access` is configured.
servers: [{ url: "http://localhost:3200" }]
security: [{}, { bearer: [] }, { basic: [] }]
paths:
  /api/traces/{traceID}:
    get:
      operationId: getTraceV1
      tags: [Traces]
      summary: Get a trace
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/traceID" }
        - { $ref: "#/components/parameters/start" }
        - { $ref: "#/components/parameters/end" }
        - { name: mode, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string, enum: [all, blocks, ingesters] } }
        - { name: blockStart, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string, format: uuid } }
        - { name: blockEnd, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string, format: uuid } }
      responses:
        "200":
          description: Success.
          content:
            application/json: { schema: { $ref: "#/components/schemas/Batches" } }
            application/protobuf: {}
            application/otlp+json: {}
            application/vnd.grafana.llm+json: {}
        "404": { description: The trace is not found. }
        default: { $ref: "#/components/responses/Error" }
  /api/v2/traces/{traceID}:
    get:
      operationId: getTrace
      tags: [Traces]
      summary: "Get a trace, or some of its spans"
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/traceID" }
        - { $ref: "#/components/parameters/start" }
        - { $ref: "#/components/parameters/end" }
        - { $ref: "#/components/parameters/search" }
        - { $ref: "#/components/parameters/query" }
        - { name: keep_hierarchy, in: query, description: Also return the ancestors of matching spans., schema: { type: boolean } }
        - { name: match_depth, in: query, description: The levels of descendants to return below each match., schema: { type: integer } }
        - { name: ancestor_depth, in: query, description: The levels of ancestors to return., schema: { type: integer } }
        - { name: mode, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string, enum: [all, blocks, ingesters] } }
        - { name: blockStart, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string, format: uuid } }
        - { name: blockEnd, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string, format: uuid } }
        - { name: span_pruning, in: query, description: Replaces groups of similar spans by summary spans., schema: { type: boolean } }
        - { name: span_pruning_group_by, in: query, description: "Patterns of the attributes in which pruned leaves must agree, separated by commas.", schema: { type: string } }
        - { name: span_pruning_min_spans, in: query, description: The smallest group of leaves that is pruned., schema: { type: integer, minimum: 2, default: 5 } }
        - { name: span_pruning_max_parent_depth, in: query, description: "The levels of parents that are pruned too, or -1 for all.", schema: { type: integer, minimum: -1, default: 1 } }
      responses:
        "200":
          description: "The trace, which is empty if it is not found."
          content:
            application/json: { schema: { $ref: "#/components/schemas/TraceByIDResponse" } }
            application/protobuf: {}
            application/otlp+json: {}
            application/vnd.grafana.llm+json: {}
        default: { $ref: "#/components/responses/Error" }
  /api/v2/traces/diff:
    post:
      operationId: diffTraces
      tags: [Traces]
      summary: Compare two traces
      parameters: [{ $ref: "#/components/parameters/tenant" }]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [base, compare]
              properties:
                base: { $ref: "#/components/schemas/TraceReference" }
                compare: { $ref: "#/components/schemas/TraceReference" }
                format: { type: string, enum: [trace-patch-v0, trace-summary-v0-native, trace-summary-v0-composed] }
      responses:
        "200": { description: A document in the requested format., content: { application/json: { schema: { type: object } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/search:
    get:
      operationId: search
      tags: [Search]
      summary: Search for traces
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/search" }
        - { $ref: "#/components/parameters/query" }
        - { name: tags, in: query, description: "Conditions in logfmt, instead of `q`.", schema: { type: string } }
        - { name: minDuration, in: query, description: The minimum trace duration., schema: { $ref: "#/components/schemas/Duration" } }
        - { name: maxDuration, in: query, description: The maximum trace duration., schema: { $ref: "#/components/schemas/Duration" } }
        - { name: limit, in: query, description: The maximum number of traces., schema: { type: integer, minimum: 1 } }
        - { name: spss, in: query, description: The maximum number of spans per span set., schema: { type: integer, minimum: 0 } }
        - { $ref: "#/components/parameters/start" }
        - { $ref: "#/components/parameters/end" }
        - { $ref: "#/components/parameters/since" }
        - { name: explain, in: query, description: Return the query plan as text., schema: { type: string, enum: [plan, analyze] } }
        - { name: skip_ast_transformations, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string } }
      responses:
        "200":
          description: Success.
          content: { application/json: { schema: { $ref: "#/components/schemas/SearchResponse" } }, application/protobuf: {}, text/plain: {} }
        default: { $ref: "#/components/responses/Error" }
  /api/search/tags:
    get:
      operationId: listTagsV1
      tags: [Search]
      summary: List attribute names
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/search" }
        - { $ref: "#/components/parameters/query" }
        - { $ref: "#/components/parameters/scope" }
        - { $ref: "#/components/parameters/start" }
        - { $ref: "#/components/parameters/end" }
        - { $ref: "#/components/parameters/since" }
        - { $ref: "#/components/parameters/limit" }
        - { name: maxStaleValues, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string } }
      responses:
        "200":
          description: Success.
          content: { application/json: { schema: { $ref: "#/components/schemas/SearchTagsResponse" } }, application/protobuf: {} }
        default: { $ref: "#/components/responses/Error" }
  /api/search/tag/{tagName}/values:
    get:
      operationId: listTagValuesV1
      tags: [Search]
      summary: List the values of an unscoped attribute
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/tagName" }
        - { $ref: "#/components/parameters/search" }
        - { $ref: "#/components/parameters/query" }
        - { $ref: "#/components/parameters/start" }
        - { $ref: "#/components/parameters/end" }
        - { $ref: "#/components/parameters/since" }
        - { $ref: "#/components/parameters/limit" }
        - { name: maxStaleValues, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string } }
        - { name: tag, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string } }
      responses:
        "200":
          description: Success.
          content: { application/json: { schema: { $ref: "#/components/schemas/SearchTagValuesResponse" } }, application/protobuf: {} }
        default: { $ref: "#/components/responses/Error" }
  /api/v2/search/tags:
    get:
      operationId: listTags
      tags: [Search]
      summary: List attribute names by scope
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/search" }
        - { $ref: "#/components/parameters/query" }
        - { $ref: "#/components/parameters/scope" }
        - { $ref: "#/components/parameters/start" }
        - { $ref: "#/components/parameters/end" }
        - { $ref: "#/components/parameters/since" }
        - { $ref: "#/components/parameters/limit" }
        - { name: maxStaleValues, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string } }
      responses:
        "200":
          description: Success.
          content: { application/json: { schema: { $ref: "#/components/schemas/SearchTagsV2Response" } }, application/protobuf: {} }
        default: { $ref: "#/components/responses/Error" }
  /api/v2/search/tag/{tagName}/values:
    get:
      operationId: listTagValues
      tags: [Search]
      summary: "List the values of a TraceQL identifier, with their types"
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/tagName" }
        - { $ref: "#/components/parameters/search" }
        - { $ref: "#/components/parameters/query" }
        - { $ref: "#/components/parameters/start" }
        - { $ref: "#/components/parameters/end" }
        - { $ref: "#/components/parameters/since" }
        - { $ref: "#/components/parameters/limit" }
        - { name: maxStaleValues, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string } }
        - { name: tag, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string } }
      responses:
        "200":
          description: Success.
          content:
            application/json: { schema: { $ref: "#/components/schemas/SearchTagValuesV2Response" } }
            application/protobuf: {}
            application/vnd.grafana.llm+json: {}
        default: { $ref: "#/components/responses/Error" }
  /api/tail:
    get:
      operationId: tail
      tags: [Search]
      summary: Stream matching spans as they arrive
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/search" }
        - { $ref: "#/components/parameters/query" }
        - { name: columns, in: query, description: "Columns of the SQL table `spans`, separated by commas.", schema: { type: string } }
        - { name: lookback, in: query, description: How far to look back for initial matches., schema: { $ref: "#/components/schemas/Duration" } }
      responses:
        "200": { description: One JSON object per line. The response does not end., content: { application/x-ndjson: {} } }
        default: { $ref: "#/components/responses/Error" }
  /api/traceql:
    get:
      operationId: checkQuery
      tags: [Search]
      summary: Check and complete a query
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/search" }
        - { $ref: "#/components/parameters/query" }
        - { name: at, in: query, description: The cursor position in bytes., schema: { type: integer, minimum: 0 } }
      responses:
        "200":
          description: Success.
          content:
            application/json: { schema: { type: object, properties: { error: { type: [object, "null"] }, expected: { type: [object, "null"] } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/traceql/rewrite:
    get:
      operationId: rewriteQuery
      tags: [Search]
      summary: Derive a search from a query
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/search" }
        - { $ref: "#/components/parameters/query" }
        - { name: where, in: query, description: A JSON list of conditions that the spans must also meet., schema: { type: string } }
        - { name: related, in: query, description: A JSON list of conditions for other spans of the same traces., schema: { type: string } }
        - { name: function, in: query, description: A metrics function to append., schema: { type: string } }
        - { name: above, in: query, description: A threshold for a metrics query., schema: { type: number } }
      responses:
        "200":
          description: Success.
          content:
            application/json: { schema: { type: object, properties: { query: { type: string }, metrics: { type: [object, "null"] }, symptom: { type: [object, "null"] } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/traceql/typed:
    get:
      operationId: readTypedSearch
      tags: [Search]
      summary: Translate the input of a search box to TraceQL
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { name: q, in: query, description: "A text, conditions such as service=cart, or TraceQL.", schema: { type: string } }
        - { $ref: "#/components/parameters/query" }
      responses:
        "200":
          description: Success.
          content:
            application/json: { schema: { type: object, properties: { query: { type: [string, "null"] }, text: { type: string }, across: { type: [string, "null"] }, fields: { type: [string, "null"] }, hint: { type: [string, "null"] } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/advice:
    get:
      operationId: getAdvice
      tags: [Search]
      summary: Explain why a query has no result
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/search" }
        - { $ref: "#/components/parameters/query" }
        - { $ref: "#/components/parameters/start" }
        - { $ref: "#/components/parameters/end" }
        - { $ref: "#/components/parameters/since" }
      responses:
        "200":
          description: Success.
          content:
            application/json:
              schema:
                type: object
                required: [advice, complete]
                properties:
                  advice: { type: array, items: { $ref: "#/components/schemas/Advice" } }
                  complete: { type: boolean }
        default: { $ref: "#/components/responses/Error" }
  /api/metrics/query_range:
    get:
      operationId: queryRange
      tags: [Metrics]
      summary: Run a range query
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/metricsQuery" }
        - { $ref: "#/components/parameters/query" }
        - { $ref: "#/components/parameters/start" }
        - { $ref: "#/components/parameters/end" }
        - { $ref: "#/components/parameters/since" }
        - { $ref: "#/components/parameters/time" }
        - { $ref: "#/components/parameters/step" }
        - { $ref: "#/components/parameters/exemplars" }
        - { $ref: "#/components/parameters/maxSeries" }
        - { name: explain, in: query, description: Return the query plan as text., schema: { type: string, enum: [plan, analyze] } }
        - { name: instant, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string } }
        - { name: mode, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string } }
        - { name: skip_ast_transformations, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string } }
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/QueryRangeResponse" } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/metrics/query:
    get:
      operationId: queryInstant
      tags: [Metrics]
      summary: Compute one value per series
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/metricsQuery" }
        - { $ref: "#/components/parameters/query" }
        - { $ref: "#/components/parameters/start" }
        - { $ref: "#/components/parameters/end" }
        - { $ref: "#/components/parameters/since" }
        - { $ref: "#/components/parameters/time" }
        - { $ref: "#/components/parameters/step" }
        - { $ref: "#/components/parameters/exemplars" }
        - { $ref: "#/components/parameters/maxSeries" }
        - { name: explain, in: query, description: Return the query plan as text., schema: { type: string, enum: [plan, analyze] } }
        - { name: instant, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string } }
        - { name: mode, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string } }
        - { name: skip_ast_transformations, in: query, deprecated: true, description: Accepted for Tempo compatibility and ignored., schema: { type: string } }
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/QueryInstantResponse" } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/sql:
    get:
      operationId: getSql
      tags: [SQL]
      summary: Run a statement from the URL
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { name: query, in: query, required: true, description: The statement., schema: { type: string }, example: "SELECT name, count(*) AS spans FROM spans GROUP BY name" }
        - { name: q, in: query, description: An alias of `query`., schema: { type: string } }
        - { name: parameters, in: query, description: A JSON array or object with the values of placeholders., schema: { type: string } }
        - { $ref: "#/components/parameters/format" }
        - { $ref: "#/components/parameters/formulas" }
        - { $ref: "#/components/parameters/fileName" }
        - { $ref: "#/components/parameters/queryName" }
      responses:
        "200":
          description: The rows. An error after the first row aborts the response.
          content:
            application/json: { schema: { type: array, items: { type: object } } }
            application/x-ndjson: {}
            application/jsonl: {}
            text/csv: {}
            application/vnd.apache.arrow.stream: {}
            application/vnd.apache.parquet: {}
        default: { $ref: "#/components/responses/Error" }
    post:
      operationId: postSql
      tags: [SQL]
      summary: Run a statement from the body
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/format" }
        - { $ref: "#/components/parameters/formulas" }
        - { $ref: "#/components/parameters/fileName" }
        - { $ref: "#/components/parameters/queryName" }
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [query]
              additionalProperties: false
              properties:
                query: { type: string }
                parameters: { type: [array, object] }
            example: { query: "SELECT name, count(*) AS spans FROM spans GROUP BY name" }
          text/plain: { schema: { type: string } }
      responses:
        "200":
          description: The rows. An error after the first row aborts the response.
          content:
            application/json: { schema: { type: array, items: { type: object } } }
            application/x-ndjson: {}
            application/jsonl: {}
            text/csv: {}
            application/vnd.apache.arrow.stream: {}
            application/vnd.apache.parquet: {}
        default: { $ref: "#/components/responses/Error" }
  /api/queries/{name}:
    get:
      operationId: getProgress
      tags: [SQL]
      summary: Get the progress and cost of a statement
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { name: name, in: path, required: true, description: The value of `X-Skein-Query`., schema: { type: string } }
      responses:
        "200":
          description: Null if no such statement has begun.
          content: { application/json: { schema: { anyOf: [{ $ref: "#/components/schemas/QueryProgress" }, { type: "null" }] } } }
        default: { $ref: "#/components/responses/Error" }
  /api/changes:
    get:
      operationId: listIncidents
      tags: [Analysis]
      summary: List incidents
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/start" }
        - { $ref: "#/components/parameters/end" }
        - { $ref: "#/components/parameters/since" }
        - { name: service, in: query, description: Only incidents that originate in these services., schema: { type: array, items: { type: string } } }
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/Changes" } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/differences:
    get:
      operationId: listDifferences
      tags: [Analysis]
      summary: Rank what selected traces have in common
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/search" }
        - { $ref: "#/components/parameters/query" }
        - { name: against, in: query, description: A TraceQL search for the baseline traces., schema: { type: string } }
        - { $ref: "#/components/parameters/start" }
        - { $ref: "#/components/parameters/end" }
        - { $ref: "#/components/parameters/since" }
        - { name: selected_start, in: query, description: "The start of the time range for `q`.", schema: { $ref: "#/components/schemas/Time" } }
        - { name: selected_end, in: query, description: "The end of the time range for `q`.", schema: { $ref: "#/components/schemas/Time" } }
        - { $ref: "#/components/parameters/limit" }
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/Differences" } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/requests:
    get:
      operationId: getRequestConditions
      tags: [Analysis]
      summary: Get the conditions that select the requests of services
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/start" }
        - { $ref: "#/components/parameters/end" }
        - { name: service, in: query, description: The only service for which the conditions must hold., schema: { type: string } }
      responses:
        "200":
          description: Success.
          content:
            application/json: { schema: { type: object, properties: { sql: { type: string }, entries: { type: [string, "null"] }, rollups: { type: [string, "null"] } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/conversations:
    get:
      operationId: listConversations
      tags: [Analysis]
      summary: List the most expensive conversations with language models
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/start" }
        - { $ref: "#/components/parameters/end" }
        - { $ref: "#/components/parameters/since" }
        - { $ref: "#/components/parameters/limit" }
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/Conversations" } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/conversation:
    get:
      operationId: getConversation
      tags: [Analysis]
      summary: Read a conversation from start to end
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { name: id, in: query, required: true, description: "A conversation id, or the id of one of its traces.", schema: { type: string } }
        - { $ref: "#/components/parameters/start" }
        - { $ref: "#/components/parameters/end" }
        - { $ref: "#/components/parameters/since" }
        - { name: max_characters, in: query, description: The length at which the text of each message is cut., schema: { type: integer, minimum: 0 } }
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/Conversation" } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/traces/{traceID}/keep:
    get:
      operationId: getKept
      tags: [Retention]
      summary: Get the expiry time of a kept trace
      parameters: [{ $ref: "#/components/parameters/tenant" }, { $ref: "#/components/parameters/traceID" }]
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/KeptTrace" } } } }
        default: { $ref: "#/components/responses/Error" }
    put:
      operationId: keepTrace
      tags: [Retention]
      summary: Keep a trace beyond its retention
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/traceID" }
        - { name: for, in: query, description: How long from now. The default is 365 days., schema: { $ref: "#/components/schemas/Duration" } }
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/KeptTrace" } } } }
        default: { $ref: "#/components/responses/Error" }
    delete:
      operationId: stopKeeping
      tags: [Retention]
      summary: Stop keeping a trace
      parameters: [{ $ref: "#/components/parameters/tenant" }, { $ref: "#/components/parameters/traceID" }]
      responses:
        "204": { description: The trace is no longer kept. }
        default: { $ref: "#/components/responses/Error" }
  /api/kept:
    get:
      operationId: listKept
      tags: [Retention]
      summary: List kept traces
      parameters: [{ $ref: "#/components/parameters/tenant" }]
      responses:
        "200":
          description: Success.
          content:
            application/json:
              schema: { type: object, required: [traces], properties: { traces: { type: array, items: { $ref: "#/components/schemas/KeptTrace" } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/deletions:
    get:
      operationId: listDeletions
      tags: [Retention]
      summary: "List deletions, newest first"
      parameters: [{ $ref: "#/components/parameters/tenant" }]
      responses:
        "200":
          description: Success.
          content:
            application/json:
              schema:
                type: object
                required: [deletions]
                properties:
                  deletions: { type: array, items: { $ref: "#/components/schemas/Deletion" } }
        default: { $ref: "#/components/responses/Error" }
    post:
      operationId: createDeletion
      tags: [Retention]
      summary: Delete or mask traces
      parameters: [{ $ref: "#/components/parameters/tenant" }]
      requestBody: { required: true, content: { application/json: { schema: { $ref: "#/components/schemas/DeletionRequest" } } } }
      responses:
        "200":
          description: "A dry run, or nothing matches."
          content: { application/json: { schema: { $ref: "#/components/schemas/DeletionReport" } } }
        "202": { description: The deletion has begun., content: { application/json: { schema: { $ref: "#/components/schemas/Deletion" } } } }
        "409":
          description: "The request is rejected, and nothing was changed."
          content: { application/json: { schema: { $ref: "#/components/schemas/DeletionReport" } } }
        default: { $ref: "#/components/responses/Error" }
  /api/deletions/{id}:
    get:
      operationId: getDeletion
      tags: [Retention]
      summary: Get the receipt of a deletion
      parameters: [{ $ref: "#/components/parameters/tenant" }, { $ref: "#/components/parameters/deletion" }]
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/Deletion" } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/deletions/{id}/cancel:
    post:
      operationId: cancelDeletion
      tags: [Retention]
      summary: Cancel a deletion and restore its traces
      parameters: [{ $ref: "#/components/parameters/tenant" }, { $ref: "#/components/parameters/deletion" }]
      responses:
        "202": { description: The cancellation has begun., content: { application/json: { schema: { $ref: "#/components/schemas/Deletion" } } } }
        "409":
          description: It is too late.
          content: { application/json: { schema: { type: object, required: [error], properties: { error: { type: string } } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/erasures:
    get:
      operationId: listErasures
      tags: [Retention]
      summary: List deletions and masks, without their queries
      parameters: [{ $ref: "#/components/parameters/tenant" }]
      responses:
        "200":
          description: Success.
          content: { application/json: { schema: { type: object, required: [erasures], properties: { erasures: { type: array, items: { $ref: "#/components/schemas/Erasure" } } } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/erasures/{id}:
    get:
      operationId: getErasure
      tags: [Retention]
      summary: Get the hashed trace ids of a deletion or mask
      parameters: [{ $ref: "#/components/parameters/tenant" }, { $ref: "#/components/parameters/deletion" }]
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/Erasure" } } } }
        default: { $ref: "#/components/responses/Error" }
  /prometheus/api/v1/rules:
    get:
      operationId: listRules
      tags: [Rules]
      summary: List rules and their health
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { name: type, in: query, description: Only rules of this type., schema: { type: string, enum: [alert, record] } }
        - { name: "rule_name[]", in: query, description: Only these rules., schema: { type: array, items: { type: string } } }
        - { name: "rule_group[]", in: query, description: Only these groups., schema: { type: array, items: { type: string } } }
        - { name: "file[]", in: query, description: Only these files., schema: { type: array, items: { type: string } } }
        - { name: exclude_alerts, in: query, description: Omit the alerts of each rule., schema: { type: boolean } }
        - { name: "match[]", in: query, description: Only rules whose labels match one of these selectors., schema: { type: array, items: { type: string } } }
        - { name: group_limit, in: query, description: The maximum number of groups., schema: { type: integer, minimum: 1 } }
        - { name: group_next_token, in: query, description: "`groupNextToken` of the previous page.", schema: { type: string } }
      responses:
        "200":
          description: Success.
          content:
            application/json:
              schema:
                type: object
                required: [status, data]
                properties:
                  status: { const: success }
                  data:
                    type: object
                    required: [groups]
                    properties:
                      groups: { type: array, items: { type: object } }
                      errors: { type: array, items: {} }
        default: { $ref: "#/components/responses/JsonError" }
  /prometheus/api/v1/alerts:
    get:
      operationId: listAlerts
      tags: [Rules]
      summary: List pending and firing alerts
      parameters: [{ $ref: "#/components/parameters/tenant" }]
      responses:
        "200":
          description: Success.
          content:
            application/json:
              schema:
                type: object
                required: [status, data]
                properties:
                  status: { const: success }
                  data: { type: object, required: [alerts], properties: { alerts: { type: array, items: { type: object } } } }
        default: { $ref: "#/components/responses/JsonError" }
  /prometheus/api/v1/status/buildinfo:
    get:
      operationId: getPrometheusBuildInfo
      tags: [Rules]
      summary: Identify the server to Grafana's alerting pages
      responses:
        "200":
          description: Success.
          content:
            application/json:
              schema:
                type: object
                required: [status, data]
                properties:
                  status: { const: success }
                  data: { type: object, required: [version], properties: { application: { type: string }, version: { type: string } } }
        default: { $ref: "#/components/responses/Error" }
  /api/intake/rules:
    get:
      operationId: listIngestionRules
      tags: [Overrides]
      summary: "List the tenant's ingestion rules, without their hash keys"
      parameters: [{ $ref: "#/components/parameters/tenant" }]
      responses:
        "200":
          description: Success.
          content:
            application/json:
              schema: { type: object, required: [rules], properties: { rules: { type: array, items: { type: object } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/intake/hash:
    post:
      operationId: hashValue
      tags: [Overrides]
      summary: Get the hashes that ingestion rules store for a value
      parameters: [{ $ref: "#/components/parameters/tenant" }]
      requestBody:
        required: true
        content: { application/json: { schema: { type: object, required: [value], properties: { value: { type: string } } } } }
      responses:
        "200":
          description: One entry for each rule that hashes.
          content:
            application/json:
              schema:
                type: object
                required: [hashes]
                properties:
                  hashes:
                    type: array
                    items:
                      type: object
                      required: [rule, attributes, hash]
                      properties: { rule: { type: string }, attributes: { type: array, items: { type: string } }, hash: { type: string } }
        default: { $ref: "#/components/responses/Error" }
  /api/overrides:
    get:
      operationId: getOverrides
      tags: [Overrides]
      summary: Get the tenant's user-configurable overrides
      description: Needs `overrides.user_configurable_overrides.enabled`.
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { name: scope, in: query, description: "`merged` adds the values from the configuration.", schema: { type: string, enum: [api, merged] } }
      responses:
        "200": { description: "The overrides, with their version in `ETag`.", content: { application/json: { schema: { type: object } } } }
        "404": { description: The tenant has none. }
        default: { $ref: "#/components/responses/Error" }
    post:
      operationId: replaceOverrides
      tags: [Overrides]
      summary: Replace the tenant's user-configurable overrides
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/ifMatch" }
        - { $ref: "#/components/parameters/skipConflictCheck" }
      requestBody: { required: true, content: { application/json: { schema: { type: object } } } }
      responses:
        "200": { description: Stored. `ETag` has the new version. }
        "412": { description: "`If-Match` is not the current version.", content: { text/plain: {} } }
        default: { $ref: "#/components/responses/Error" }
    patch:
      operationId: patchOverrides
      tags: [Overrides]
      summary: Apply a JSON merge patch
      parameters: [{ $ref: "#/components/parameters/tenant" }, { $ref: "#/components/parameters/skipConflictCheck" }]
      requestBody: { required: true, content: { application/json: { schema: { type: object } } } }
      responses:
        "200": { description: The new overrides., content: { application/json: { schema: { type: object } } } }
        default: { $ref: "#/components/responses/Error" }
    delete:
      operationId: deleteOverrides
      tags: [Overrides]
      summary: Delete the tenant's user-configurable overrides
      parameters: [{ $ref: "#/components/parameters/tenant" }, { $ref: "#/components/parameters/ifMatch" }]
      responses:
        "200": { description: Deleted. }
        "404": { description: The tenant has none. }
        "412": { description: "`If-Match` is not the current version.", content: { text/plain: {} } }
        default: { $ref: "#/components/responses/Error" }
  /jaeger/api/services:
    get:
      operationId: jaegerServices
      tags: [Jaeger]
      summary: List services
      parameters: [{ $ref: "#/components/parameters/tenant" }]
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/JaegerResponse" } } } }
        default: { $ref: "#/components/responses/JsonError" }
  /jaeger/api/services/{service}/operations:
    get:
      operationId: jaegerOperationNames
      tags: [Jaeger]
      summary: List operation names
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { name: service, in: path, required: true, description: A service name., schema: { type: string } }
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/JaegerResponse" } } } }
        default: { $ref: "#/components/responses/JsonError" }
  /jaeger/api/operations:
    get:
      operationId: jaegerOperations
      tags: [Jaeger]
      summary: List operations with their kinds
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/service" }
        - { $ref: "#/components/parameters/spanKind" }
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/JaegerResponse" } } } }
        default: { $ref: "#/components/responses/JsonError" }
  /jaeger/api/traces:
    get:
      operationId: jaegerSearch
      tags: [Jaeger]
      summary: Search for traces
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/service" }
        - { name: operation, in: query, description: A span name., schema: { type: string } }
        - { name: tag, in: query, description: "Conditions as `key:value`.", schema: { type: array, items: { type: string } } }
        - { name: tags, in: query, description: Conditions as a JSON object., schema: { type: string } }
        - { name: minDuration, in: query, description: The minimum span duration., schema: { $ref: "#/components/schemas/Duration" } }
        - { name: maxDuration, in: query, description: The maximum span duration., schema: { $ref: "#/components/schemas/Duration" } }
        - { name: start, in: query, description: Unix microseconds., schema: { type: integer, minimum: 0 } }
        - { name: end, in: query, description: Unix microseconds., schema: { type: integer, minimum: 0 } }
        - { $ref: "#/components/parameters/limit" }
        - { name: traceID, in: query, description: "Traces by id, instead of a search.", schema: { type: array, items: { $ref: "#/components/schemas/TraceId" } } }
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/JaegerResponse" } } } }
        default: { $ref: "#/components/responses/JsonError" }
  /jaeger/api/traces/{traceID}:
    get:
      operationId: jaegerTrace
      tags: [Jaeger]
      summary: Get a trace
      parameters: [{ $ref: "#/components/parameters/tenant" }, { $ref: "#/components/parameters/traceID" }]
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/JaegerResponse" } } } }
        default: { $ref: "#/components/responses/JsonError" }
  /jaeger/api/dependencies:
    get:
      operationId: jaegerDependencies
      tags: [Jaeger]
      summary: Count calls between services
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { name: endTs, in: query, description: Unix milliseconds., schema: { type: integer, minimum: 0 } }
        - { name: lookback, in: query, description: Milliseconds., schema: { type: integer, minimum: 0 } }
        - { $ref: "#/components/parameters/service" }
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/JaegerResponse" } } } }
        default: { $ref: "#/components/responses/JsonError" }
  /jaeger/api/archive/{traceID}:
    post:
      operationId: jaegerArchive
      tags: [Jaeger]
      summary: Keep a trace for at least 365 days
      parameters: [{ $ref: "#/components/parameters/tenant" }, { $ref: "#/components/parameters/traceID" }]
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/JaegerResponse" } } } }
        default: { $ref: "#/components/responses/JsonError" }
  /jaeger/api/v3/capabilities:
    get:
      operationId: jaegerV3Capabilities
      tags: [Jaeger]
      summary: List the supported kinds of searches
      parameters: [{ $ref: "#/components/parameters/tenant" }]
      responses:
        "200":
          description: Success.
          content: { application/json: { schema: { type: object, properties: { search: { type: object } } } } }
        default: { $ref: "#/components/responses/JsonError" }
  /jaeger/api/v3/services:
    get:
      operationId: jaegerV3Services
      tags: [Jaeger]
      summary: List services
      parameters: [{ $ref: "#/components/parameters/tenant" }]
      responses:
        "200":
          description: Success.
          content: { application/json: { schema: { type: object, properties: { services: { type: array, items: { type: string } } } } } }
        default: { $ref: "#/components/responses/JsonError" }
  /jaeger/api/v3/operations:
    get:
      operationId: jaegerV3Operations
      tags: [Jaeger]
      summary: List operations
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/service" }
        - { $ref: "#/components/parameters/spanKind" }
      responses:
        "200":
          description: Success.
          content: { application/json: { schema: { type: object, properties: { operations: { type: array, items: { type: object } } } } } }
        default: { $ref: "#/components/responses/JsonError" }
  /jaeger/api/v3/traces:
    get:
      operationId: jaegerV3Search
      tags: [Jaeger]
      summary: Search for traces
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/v3Service" }
        - { $ref: "#/components/parameters/v3Operation" }
        - { $ref: "#/components/parameters/v3Attributes" }
        - { $ref: "#/components/parameters/v3Start" }
        - { $ref: "#/components/parameters/v3End" }
        - { $ref: "#/components/parameters/v3DurationMin" }
        - { $ref: "#/components/parameters/v3DurationMax" }
        - { $ref: "#/components/parameters/v3Depth" }
      responses:
        "200":
          description: Success.
          content: { application/json: { schema: { type: object, required: [result], properties: { result: { type: object } } } } }
        default: { $ref: "#/components/responses/JsonError" }
  /jaeger/api/v3/traces/{traceID}:
    get:
      operationId: jaegerV3Trace
      tags: [Jaeger]
      summary: Get a trace as OTLP JSON
      parameters: [{ $ref: "#/components/parameters/tenant" }, { $ref: "#/components/parameters/traceID" }]
      responses:
        "200":
          description: Success.
          content: { application/json: { schema: { type: object, required: [result], properties: { result: { type: object } } } } }
        default: { $ref: "#/components/responses/JsonError" }
  /jaeger/api/v3/trace-summaries:
    get:
      operationId: jaegerV3Summaries
      tags: [Jaeger]
      summary: Search for trace summaries
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { $ref: "#/components/parameters/v3Service" }
        - { $ref: "#/components/parameters/v3Operation" }
        - { $ref: "#/components/parameters/v3Attributes" }
        - { $ref: "#/components/parameters/v3Start" }
        - { $ref: "#/components/parameters/v3End" }
        - { $ref: "#/components/parameters/v3DurationMin" }
        - { $ref: "#/components/parameters/v3DurationMax" }
        - { $ref: "#/components/parameters/v3Depth" }
      responses:
        "200":
          description: Success.
          content: { application/json: { schema: { type: object, properties: { summaries: { type: array, items: { type: object } } } } } }
        default: { $ref: "#/components/responses/JsonError" }
  /jaeger/api/v3/dependencies:
    get:
      operationId: jaegerV3Dependencies
      tags: [Jaeger]
      summary: Count calls between services
      parameters:
        - { $ref: "#/components/parameters/tenant" }
        - { name: startTime, in: query, required: true, description: The start of the time range., schema: { type: string, format: date-time } }
        - { name: endTime, in: query, required: true, description: The end of the time range., schema: { type: string, format: date-time } }
      responses:
        "200":
          description: Success.
          content: { application/json: { schema: { type: object, properties: { dependencies: { type: array, items: { type: object } } } } } }
        default: { $ref: "#/components/responses/JsonError" }
  /api/echo:
    get:
      operationId: echo
      tags: [Process]
      summary: Test the connection
      responses:
        "200": { description: Success., content: { text/plain: {} } }
        default: { $ref: "#/components/responses/Error" }
  /api/status/buildinfo:
    get:
      operationId: getBuildInfo
      tags: [Process]
      summary: Get the version
      description: "`version` is the Tempo version by which Grafana enables features. `revision` has Skein's version and commit."
      responses:
        "200": { description: Success., content: { application/json: { schema: { $ref: "#/components/schemas/BuildInfo" } } } }
        default: { $ref: "#/components/responses/Error" }
  /api/receivers:
    get:
      operationId: getReceivers
      tags: [Process]
      summary: Get the addresses of the OTLP receivers
      responses:
        "200":
          description: Success.
          content:
            application/json:
              schema: { type: object, properties: { otlp_grpc: { type: [string, "null"] }, otlp_http: { type: [string, "null"] } } }
        default: { $ref: "#/components/responses/Error" }
  /api/identity:
    get:
      operationId: getIdentity
      tags: [Process]
      summary: Get the name, tenants and permissions of the request's key or token
      responses:
        "200":
          description: Success. On a server without keys, `name` and `id` are null.
          content:
            application/json:
              schema:
                type: object
                properties:
                  name: { type: [string, "null"] }
                  id: { type: [string, "null"] }
                  tenants: { type: array, items: { type: string } }
                  rights: { type: array, items: { type: string } }
        default: { $ref: "#/components/responses/Error" }
  /ready:
    get:
      operationId: ready
      tags: [Process]
      summary: Check readiness
      responses:
        "200": { description: Ready., content: { text/plain: {} } }
        "503": { description: "Not ready, with the reason.", content: { text/plain: {} } }
        default: { $ref: "#/components/responses/Error" }
  /metrics:
    get:
      operationId: getMetrics
      tags: [Process]
      summary: Get the process's Prometheus metrics
      responses:
        "200": { description: Success., content: { text/plain: {} } }
        default: { $ref: "#/components/responses/Error" }
  /usage_metrics:
    get:
      operationId: getUsageMetrics
      tags: [Process]
      summary: Get the received bytes by tenant and dimension
      description: Needs `distributor.usage.cost_attribution.enabled`.
      responses:
        "200": { description: Success., content: { text/plain: {} } }
        default: { $ref: "#/components/responses/Error" }
  /metrics-generator/metrics:
    get:
      operationId: getGeneratedMetrics
      tags: [Process]
      summary: Get a tenant's generated series
      parameters: [{ $ref: "#/components/parameters/tenant" }]
      responses:
        "200": { description: Success., content: { text/plain: {} } }
        default: { $ref: "#/components/responses/Error" }
  /flush:
    post:
      operationId: flush
      tags: [Process]
      summary: Flush live spans to blocks
      parameters:
        - { name: tenant, in: query, description: Only this tenant., schema: { type: string } }
        - { name: settle, in: query, description: Also wait until the blocks are indexed., schema: { type: boolean } }
      responses:
        "204": { description: The blocks are flushed. }
        default: { $ref: "#/components/responses/Error" }
  /shutdown:
    post:
      operationId: shutdown
      tags: [Process]
      summary: Flush and stop the process
      responses:
        "200": { description: Success., content: { text/plain: {} } }
        default: { $ref: "#/components/responses/Error" }
  /status:
    get:
      operationId: getStatus
      tags: [Process]
      summary: Get all status sections
      responses:
        "200": { description: Success., content: { text/plain: {} } }
        default: { $ref: "#/components/responses/Error" }
  /status/{section}:
    get:
      operationId: getStatusSection
      tags: [Process]
      summary: Get one status section
      parameters:
        - { name: section, in: path, required: true, description: The section., schema: { type: string, enum: [version, services, unreadable_blocks, endpoints, runtime_config, config] } }
        - { name: mode, in: query, description: "For `config`: only changed values, or the defaults. `runtime_config` takes `diff`.", schema: { type: string, enum: [diff, defaults] } }
      responses:
        "200": { description: Success., content: { text/plain: {} } }
        "500": { description: The section does not have this `mode`. Tempo uses this status too., content: { text/plain: {} } }
        default: { $ref: "#/components/responses/Error" }
  /status/overrides:
    get:
      operationId: listTenantsWithOverrides
      tags: [Process]
      summary: List tenants that have overrides
      responses:
        "200": { description: Success., content: { text/plain: {}, application/json: {} } }
        default: { $ref: "#/components/responses/Error" }
  /status/overrides/{tenant}:
    get:
      operationId: getLimits
      tags: [Process]
      summary: Get a tenant's overrides as YAML
      parameters: [{ name: tenant, in: path, required: true, description: The tenant., schema: { type: string } }]
      responses:
        "200": { description: Success., content: { text/plain: {} } }
        default: { $ref: "#/components/responses/Error" }
  /memberlist:
    get:
      operationId: listMembers
      tags: [Process]
      summary: List cluster members with their versions
      responses:
        "200": { description: Success., content: { text/html: {}, application/json: {} } }
        default: { $ref: "#/components/responses/Error" }
components:
  securitySchemes:
    bearer: { type: http, scheme: bearer, description: An API key or a token. }
    basic: { type: http, scheme: basic, description: An API key as the password. }
  responses:
    Error:
      description: "An error message. 400: invalid request; 401, 403: credentials or tenant; 404: not found; 429: a limit; 503, 504: retry later."
      content: { text/plain: {} }
    JsonError:
      description: An error in the format of the emulated API. Rejected credentials get plain text.
      content: { application/json: {}, text/plain: {} }
  parameters:
    tenant:
      name: X-Scope-OrgID
      in: header
      description: "The tenant; required with multitenancy. Tempo-compatible queries take several, separated by `|`."
      schema: { type: string }
    start: { name: start, in: query, description: The start of the time range., schema: { $ref: "#/components/schemas/Time" } }
    end: { name: end, in: query, description: The end of the time range., schema: { $ref: "#/components/schemas/Time" } }
    since: { name: since, in: query, description: The length of the time range., schema: { $ref: "#/components/schemas/Duration" } }
    query: { name: query, in: query, description: An alias of `q`., schema: { type: string } }
    traceID: { name: traceID, in: path, required: true, description: The trace., schema: { $ref: "#/components/schemas/TraceId" } }
    search: { name: q, in: query, description: A TraceQL search., schema: { type: string }, example: "{ status = error }" }
    metricsQuery:
      name: q
      in: query
      required: true
      description: A TraceQL metrics query.
      schema: { type: string }
      example: "{ } | rate() by (resource.service.name)"
    limit: { name: limit, in: query, description: The maximum number of results., schema: { type: integer, minimum: 0 } }
    tagName: { name: tagName, in: path, required: true, description: The attribute., schema: { type: string }, example: name }
    scope:
      name: scope
      in: query
      description: Only attributes of this scope.
      schema: { type: string, enum: [resource, span, event, link, instrumentation, intrinsic, none] }
    time: { name: time, in: query, description: An alias of `end`., schema: { $ref: "#/components/schemas/Time" } }
    step:
      name: step
      in: query
      description: "The time between samples, in seconds or as a duration. Instant queries ignore it."
      schema: { type: string }
    exemplars:
      name: exemplars
      in: query
      description: The maximum number of exemplars. Instant queries ignore it.
      schema: { type: integer, minimum: 0 }
    maxSeries: { name: maxSeries, in: query, description: The maximum number of series., schema: { type: integer, minimum: 0 } }
    format:
      name: format
      in: query
      description: The response format. It overrides `Accept`.
      schema: { type: string, enum: [json, jsonl, csv, arrow, parquet] }
    formulas:
      name: formulas
      in: query
      description: How CSV treats cells that a spreadsheet would evaluate as formulas.
      schema: { type: string, enum: [escape, keep] }
    fileName: { name: name, in: query, description: A file name for the download., schema: { type: string } }
    queryName:
      name: X-Skein-Query
      in: header
      description: "A name for `/api/queries/{name}`."
      schema: { type: string, pattern: "^[A-Za-z0-9-]{1,64}$" }
    deletion: { name: id, in: path, required: true, description: The id of the deletion., schema: { type: string } }
    ifMatch:
      name: If-Match
      in: header
      required: true
      description: "The `ETag` of the current overrides, or `0` if there are none."
      schema: { type: string }
    skipConflictCheck:
      name: skip-conflicting-overrides-check
      in: query
      description: Write even if the overrides file has this tenant.
      schema: { type: boolean }
    service: { name: service, in: query, description: A service name., schema: { type: string } }
    spanKind: { name: spanKind, in: query, description: Only operations of this span kind., schema: { type: string } }
    v3Service: { name: query.serviceName, in: query, description: A service name., schema: { type: string } }
    v3Operation: { name: query.operationName, in: query, description: A span name., schema: { type: string } }
    v3Attributes: { name: query.attributes, in: query, description: Conditions as a JSON object., schema: { type: string } }
    v3Start:
      name: query.startTimeMin
      in: query
      required: true
      description: The earliest span start.
      schema: { type: string, format: date-time }
    v3End:
      name: query.startTimeMax
      in: query
      required: true
      description: "The end of the time range, exclusive."
      schema: { type: string, format: date-time }
    v3DurationMin: { name: query.durationMin, in: query, description: The minimum span duration., schema: { $ref: "#/components/schemas/Duration" } }
    v3DurationMax: { name: query.durationMax, in: query, description: The maximum span duration., schema: { $ref: "#/components/schemas/Duration" } }
    v3Depth: { name: query.searchDepth, in: query, description: The maximum number of traces., schema: { type: integer, minimum: 0 } }
  schemas:
    Int64: { type: string, pattern: "^-?[0-9]+$", description: A 64-bit integer as a string. }
    Double: { anyOf: [{ type: number }, { type: string, enum: [NaN, Infinity, "-Infinity"] }] }
    TraceId: { type: string, pattern: "^[0-9a-fA-F]{1,32}$", description: Hexadecimal. Leading zeros may be omitted. }
    Time:
      type: string
      description: "Unix seconds, milliseconds, microseconds or nanoseconds; RFC 3339; `now`; or an age such as `1h`."
      examples: ["1h", "2026-01-31T12:00:00Z"]
    Duration: { type: string, description: A duration such as `500ms` or `1h30m`., examples: ["15m"] }
    SearchResponse:
      type: object
      required: [traces, metrics]
      properties:
        traces: { type: array, items: { $ref: "#/components/schemas/TraceSearchMetadata" } }
        metrics: { $ref: "#/components/schemas/SearchMetrics" }
    TraceSearchMetadata:
      type: object
      required: [traceID]
      properties:
        traceID: { type: string }
        rootServiceName: { type: string }
        rootTraceName: { type: string }
        startTimeUnixNano: { $ref: "#/components/schemas/Int64" }
        durationMs: { type: integer, minimum: 0 }
        spanSet: { $ref: "#/components/schemas/SpanSet" }
        spanSets: { type: array, items: { $ref: "#/components/schemas/SpanSet" } }
        serviceStats: { type: object, additionalProperties: { $ref: "#/components/schemas/ServiceStats" } }
    ServiceStats: { type: object, properties: { spanCount: { type: integer, minimum: 0 }, errorCount: { type: integer, minimum: 0 } } }
    SpanSet:
      type: object
      required: [spans]
      properties:
        spans: { type: array, items: { $ref: "#/components/schemas/SearchSpan" } }
        matched: { type: integer, minimum: 0 }
        attributes: { type: array, items: { $ref: "#/components/schemas/KeyValue" } }
    SearchSpan:
      type: object
      required: [spanID]
      properties:
        spanID: { type: string }
        name: { type: string }
        startTimeUnixNano: { $ref: "#/components/schemas/Int64" }
        durationNanos: { $ref: "#/components/schemas/Int64" }
        attributes: { type: array, items: { $ref: "#/components/schemas/KeyValue" } }
    SearchMetrics:
      type: object
      properties:
        inspectedTraces: { type: integer, minimum: 0 }
        inspectedBytes: { $ref: "#/components/schemas/Int64" }
        totalBlocks: { type: integer, minimum: 0 }
        completedJobs: { type: integer, minimum: 0 }
        totalJobs: { type: integer, minimum: 0 }
        totalBlockBytes: { $ref: "#/components/schemas/Int64" }
        inspectedSpans: { $ref: "#/components/schemas/Int64" }
    QueryRangeResponse:
      type: object
      required: [series, metrics]
      properties:
        series: { type: array, items: { $ref: "#/components/schemas/TimeSeries" } }
        metrics: { $ref: "#/components/schemas/SearchMetrics" }
        status: { type: string, enum: [PARTIAL] }
        message: { type: string }
    TimeSeries:
      type: object
      required: [labels]
      properties:
        labels: { type: array, items: { $ref: "#/components/schemas/KeyValue" } }
        samples: { type: array, items: { $ref: "#/components/schemas/Sample" } }
        exemplars: { type: array, items: { $ref: "#/components/schemas/Exemplar" } }
    Sample:
      type: object
      required: [timestampMs]
      properties:
        timestampMs: { $ref: "#/components/schemas/Int64" }
        value: { $ref: "#/components/schemas/Double" }
    Exemplar:
      type: object
      required: [labels, timestampMs]
      properties:
        labels: { type: array, items: { $ref: "#/components/schemas/KeyValue" } }
        value: { $ref: "#/components/schemas/Double" }
        timestampMs: { $ref: "#/components/schemas/Int64" }
    QueryInstantResponse:
      type: object
      required: [metrics]
      properties:
        series: { type: array, items: { $ref: "#/components/schemas/InstantSeries" } }
        metrics: { $ref: "#/components/schemas/SearchMetrics" }
        status: { type: string, enum: [PARTIAL] }
        message: { type: string }
    InstantSeries:
      type: object
      required: [labels]
      properties:
        labels: { type: array, items: { $ref: "#/components/schemas/KeyValue" } }
        value: { $ref: "#/components/schemas/Double" }
    SearchTagsResponse:
      type: object
      required: [tagNames, metrics]
      properties:
        tagNames: { type: array, items: { type: string } }
        metrics: { $ref: "#/components/schemas/MetadataMetrics" }
    SearchTagsV2Response:
      type: object
      required: [scopes, metrics]
      properties:
        scopes: { type: array, items: { $ref: "#/components/schemas/TagScope" } }
        metrics: { $ref: "#/components/schemas/MetadataMetrics" }
    TagScope: { type: object, required: [name, tags], properties: { name: { type: string }, tags: { type: array, items: { type: string } } } }
    SearchTagValuesResponse:
      type: object
      required: [tagValues, metrics]
      properties:
        tagValues: { type: array, items: { type: string } }
        metrics: { $ref: "#/components/schemas/MetadataMetrics" }
    SearchTagValuesV2Response:
      type: object
      required: [tagValues, metrics]
      properties:
        tagValues: { type: array, items: { $ref: "#/components/schemas/TagValue" } }
        metrics: { $ref: "#/components/schemas/MetadataMetrics" }
    TagValue:
      type: object
      required: [type]
      properties:
        type: { type: string, enum: [string, int, float, bool, duration, keyword] }
        value: { type: string }
    MetadataMetrics:
      type: object
      properties:
        inspectedBytes: { $ref: "#/components/schemas/Int64" }
        totalJobs: { type: integer, minimum: 0 }
        completedJobs: { type: integer, minimum: 0 }
        totalBlocks: { type: integer, minimum: 0 }
        totalBlockBytes: { $ref: "#/components/schemas/Int64" }
    TraceByIDResponse:
      type: object
      required: [trace]
      properties:
        trace: { $ref: "#/components/schemas/Trace" }
        metrics: { $ref: "#/components/schemas/TraceByIDMetrics" }
        status: { type: string, enum: [PARTIAL] }
        message: { type: string }
    TraceByIDMetrics: { type: object, properties: { inspectedBytes: { $ref: "#/components/schemas/Int64" } } }
    Trace: { type: object, properties: { resourceSpans: { type: array, items: { $ref: "#/components/schemas/ResourceSpans" } } } }
    Batches: { type: object, required: [batches], properties: { batches: { type: array, items: { $ref: "#/components/schemas/ResourceSpans" } } } }
    ResourceSpans:
      type: object
      required: [resource]
      properties:
        resource: { $ref: "#/components/schemas/Resource" }
        scopeSpans: { type: array, items: { $ref: "#/components/schemas/ScopeSpans" } }
        schemaUrl: { type: string }
    Resource:
      type: object
      properties:
        attributes: { type: array, items: { $ref: "#/components/schemas/KeyValue" } }
        droppedAttributesCount: { type: integer, minimum: 0 }
        entityRefs: { type: array, items: { $ref: "#/components/schemas/EntityRef" } }
    EntityRef:
      type: object
      properties:
        schemaUrl: { type: string }
        type: { type: string }
        idKeys: { type: array, items: { type: string } }
        descriptionKeys: { type: array, items: { type: string } }
    ScopeSpans:
      type: object
      required: [scope]
      properties:
        scope: { $ref: "#/components/schemas/InstrumentationScope" }
        spans: { type: array, items: { $ref: "#/components/schemas/Span" } }
        schemaUrl: { type: string }
    InstrumentationScope:
      type: object
      properties:
        name: { type: string }
        version: { type: string }
        attributes: { type: array, items: { $ref: "#/components/schemas/KeyValue" } }
        droppedAttributesCount: { type: integer, minimum: 0 }
    Span:
      type: object
      required: [traceId, spanId, status]
      properties:
        traceId: { type: string, contentEncoding: base64 }
        spanId: { type: string, contentEncoding: base64 }
        traceState: { type: string }
        parentSpanId: { type: string, contentEncoding: base64 }
        flags: { type: integer, minimum: 0 }
        name: { type: string }
        kind: { type: string, enum: [SPAN_KIND_INTERNAL, SPAN_KIND_SERVER, SPAN_KIND_CLIENT, SPAN_KIND_PRODUCER, SPAN_KIND_CONSUMER] }
        startTimeUnixNano: { $ref: "#/components/schemas/Int64" }
        endTimeUnixNano: { $ref: "#/components/schemas/Int64" }
        attributes: { type: array, items: { $ref: "#/components/schemas/KeyValue" } }
        droppedAttributesCount: { type: integer, minimum: 0 }
        events: { type: array, items: { $ref: "#/components/schemas/Event" } }
        droppedEventsCount: { type: integer, minimum: 0 }
        links: { type: array, items: { $ref: "#/components/schemas/Link" } }
        droppedLinksCount: { type: integer, minimum: 0 }
        status: { $ref: "#/components/schemas/Status" }
    Event:
      type: object
      properties:
        timeUnixNano: { $ref: "#/components/schemas/Int64" }
        name: { type: string }
        attributes: { type: array, items: { $ref: "#/components/schemas/KeyValue" } }
        droppedAttributesCount: { type: integer, minimum: 0 }
    Link:
      type: object
      properties:
        traceId: { type: string, contentEncoding: base64 }
        spanId: { type: string, contentEncoding: base64 }
        traceState: { type: string }
        attributes: { type: array, items: { $ref: "#/components/schemas/KeyValue" } }
        droppedAttributesCount: { type: integer, minimum: 0 }
        flags: { type: integer, minimum: 0 }
    Status: { type: object, properties: { message: { type: string }, code: { type: string, enum: [STATUS_CODE_OK, STATUS_CODE_ERROR] } } }
    KeyValue: { type: object, required: [key], properties: { key: { type: string }, value: { $ref: "#/components/schemas/AnyValue" } } }
    AnyValue:
      type: object
      properties:
        stringValue: { type: string }
        intValue: { $ref: "#/components/schemas/Int64" }
        doubleValue: { $ref: "#/components/schemas/Double" }
        boolValue: { type: boolean }
        bytesValue: { type: string, contentEncoding: base64 }
        arrayValue: { $ref: "#/components/schemas/ArrayValue" }
        kvlistValue: { $ref: "#/components/schemas/KeyValueList" }
    ArrayValue: { type: object, properties: { values: { type: array, items: { $ref: "#/components/schemas/AnyValue" } } } }
    KeyValueList: { type: object, properties: { values: { type: array, items: { $ref: "#/components/schemas/KeyValue" } } } }
    BuildInfo:
      type: object
      required: [version]
      properties:
        version: { type: string }
        revision: { type: string }
        branch: { type: string }
        buildUser: { type: string }
        buildDate: { type: string }
        goVersion: { type: string }
    Incident:
      type: object
      required: [id, origin, affected, kind, start, end, summary]
      properties:
        id: { type: string }
        origin:
          type: object
          required: [service, operation]
          properties:
            service: { type: string }
            operation: { type: string }
            type: { type: string, enum: [operation, service, version, pod, node, zone, database, host, queue] }
            name: { type: string }
        backlogs: { type: array, items: { $ref: "#/components/schemas/Operation" } }
        impact: { type: object, properties: { failed: { type: integer }, slowed: { type: integer }, requests: { type: integer }, estimated: { type: boolean } } }
        services: { type: array, items: { type: string } }
        series: { type: object, properties: { start: { type: number }, step: { type: number }, values: { type: array, items: { type: [number, "null"] } } } }
        release: { $ref: "#/components/schemas/Release" }
        affected: { type: array, items: { $ref: "#/components/schemas/Operation" } }
        kind: { type: string, enum: [errors, latency, repeated_calls, waiting, missing_calls, traffic, exceptions] }
        start: { type: number }
        end: { type: [number, "null"] }
        summary: { type: string }
        before: { type: [number, "null"] }
        after: { type: [number, "null"] }
        unit: { type: string, enum: [share, seconds, calls, per_second] }
        share: { type: [number, "null"] }
        evidence: { type: array, items: { $ref: "#/components/schemas/Difference" } }
        failure: { type: array, items: { $ref: "#/components/schemas/Difference" } }
        traces: { type: array, items: { $ref: "#/components/schemas/TraceId" } }
        query: { type: string }
    Release: { type: [object, "null"], properties: { service: { type: string }, version: { type: string }, previous: { type: string }, time: { type: number } } }
    Operation: { type: object, required: [service, operation], properties: { service: { type: string }, operation: { type: string } } }
    Difference:
      type: object
      required: [key, value, condition, selected, others, score]
      properties:
        group: { type: string, enum: [common, failure] }
        key: { type: string }
        value: { type: string }
        condition: { type: string }
        service: { type: [string, "null"] }
        selected: { type: number }
        others: { type: number }
        score: { type: number }
        same: { type: array, items: { type: object } }
        within_traces: { type: boolean }
    Changes:
      type: object
      required: [start, end, spans, sampled, omitted, incidents]
      properties:
        start: { type: number }
        end: { type: number }
        spans: { type: number }
        sampled: { type: boolean }
        omitted: { type: integer }
        thinned_until: { type: [number, "null"] }
        incidents: { type: array, items: { $ref: "#/components/schemas/Incident" } }
        harmless: { type: array, items: { $ref: "#/components/schemas/Incident" } }
        related: { type: array, items: { $ref: "#/components/schemas/Incident" } }
        partial_history: { type: boolean }
        releases: { type: array, items: { $ref: "#/components/schemas/Release" } }
    Differences:
      type: object
      required: [selected, others, sampled, omitted, differences]
      properties:
        selected: { type: number }
        others: { type: number }
        sampled: { type: boolean }
        omitted: { type: integer }
        thinned_until: { type: [number, "null"] }
        differences: { type: array, items: { $ref: "#/components/schemas/Difference" } }
    LlmTotals:
      type: object
      required: [calls, errors, callsWithoutCounts, callsWithoutPrice]
      properties:
        calls: { type: integer }
        errors: { type: integer }
        inputTokens: { type: [integer, "null"] }
        cachedTokens: { type: [integer, "null"] }
        outputTokens: { type: [integer, "null"] }
        cost: { type: [number, "null"] }
        callsWithoutCounts: { type: integer }
        callsWithoutPrice: { type: integer }
    Conversations:
      type: object
      required: [conversations, hasMore, totals]
      properties:
        hasMore: { type: boolean }
        totals: { $ref: "#/components/schemas/LlmTotals" }
        conversations:
          type: array
          items:
            allOf:
              - { $ref: "#/components/schemas/LlmTotals" }
              - type: object
                properties:
                  id: { type: string }
                  service: { type: [string, "null"] }
                  startUnixNano: { type: integer, format: int64 }
                  turns: { type: integer }
    Conversation:
      type: object
      required: [id, totals, turns]
      properties:
        id: { type: string }
        totals: { $ref: "#/components/schemas/LlmTotals" }
        turns:
          type: array
          items:
            type: object
            properties:
              traceId: { type: string }
              startUnixNano: { type: integer, format: int64 }
              durationNanos: { type: integer, format: int64 }
              totals: { $ref: "#/components/schemas/LlmTotals" }
              calls: { type: array, items: { $ref: "#/components/schemas/LlmCall" } }
    LlmCall:
      allOf:
        - { $ref: "#/components/schemas/LlmTotals" }
        - type: object
          properties:
            spanId: { type: string }
            service: { type: [string, "null"] }
            model: { type: [string, "null"] }
            subAgent: { type: [string, "null"] }
            startUnixNano: { type: integer, format: int64 }
            durationNanos: { type: integer, format: int64 }
            error: { type: [string, "null"] }
            droppedAttributes: { type: integer }
            messages: { type: array, items: { $ref: "#/components/schemas/LlmMessage" } }
            failedTools:
              type: array
              items:
                type: object
                properties: { spanId: { type: string }, name: { type: string }, error: { type: [string, "null"] } }
    LlmMessage:
      type: object
      required: [position, role, kind, text, omittedCharacters, isOutput]
      properties:
        position: { type: integer }
        role: { type: string }
        kind: { type: string, enum: [text, reasoning, tool_call, tool_result, media, raw] }
        text: { type: string }
        omittedCharacters: { type: integer }
        toolName: { type: [string, "null"] }
        toolCallId: { type: [string, "null"] }
        isOutput: { type: boolean }
    Advice:
      type: object
      required: [text]
      properties:
        text: { type: string }
        query: { type: [string, "null"] }
        start: { type: [number, "null"] }
        end: { type: [number, "null"] }
    QueryProgress:
      type: object
      required: [running]
      properties:
        running: { type: boolean }
        durationNanos: { type: integer }
        totalRowGroups: { type: integer }
        rowGroups: { type: integer }
        rowGroupsCached: { type: integer }
        rowGroupsSkipped: { type: integer }
        inspectedSpans: { type: integer }
        inspectedBytes: { type: integer }
        requests: { type: integer }
        totalBlocks: { type: integer }
        totalBlockBytes: { type: integer }
    KeptTrace:
      type: object
      required: [trace_id, until]
      properties:
        trace_id: { $ref: "#/components/schemas/TraceId" }
        until: { type: [string, "null"], format: date-time }
    DeletionRequest:
      type: object
      description: Needs `query` or `trace_ids`. A mask also needs `attributes`, `pattern` or `detectors`.
      required: [action]
      additionalProperties: false
      properties:
        action: { type: string, enum: [delete, mask] }
        query: { type: string }
        trace_ids: { type: array, items: { $ref: "#/components/schemas/TraceId" } }
        start: { $ref: "#/components/schemas/Time" }
        end: { $ref: "#/components/schemas/Time" }
        attributes: { type: array, items: { type: string } }
        pattern: { type: string }
        detectors: { type: array, items: { type: string, enum: [card_number, email, bearer_token] } }
        dry_run: { type: boolean, default: true }
        max_traces: { type: integer, minimum: 0 }
        allow_partial: { type: boolean }
      examples: [{ action: delete, query: "{ span.user.id = \"4711\" }" }]
    Erasure:
      type: object
      required: [id, state]
      properties:
        id: { type: string }
        action: { type: string, enum: [delete, mask] }
        state: { type: string, description: "As in the receipt, or unknown if that cannot be read." }
        trace_hashes:
          type: array
          description: XXH64 of the 16 bytes of each trace id, with the seed 0x736b65696e64656c, in hexadecimal. Absent in the list, and if the ids are not known.
          items: { type: string }
    Deletion:
      type: object
      required: [id, action, state]
      properties:
        id: { type: string }
        action: { type: string, enum: [delete, mask] }
        state: { type: string, enum: [hidden, rewritten, erased, incomplete, cancelling, cancelled, restored] }
        obstacles: { type: array, items: { type: string } }
        query: { type: [string, "null"] }
        attributes: { type: [array, "null"], items: { type: string } }
        pattern: { type: [string, "null"] }
        detectors: { type: array, items: { type: string } }
        key_name: { type: [string, "null"] }
        requested: { type: [string, "null"], format: date-time }
        rewritten: { type: [string, "null"], format: date-time }
        erased: { type: [string, "null"], format: date-time }
        traces: { type: integer }
        spans: { type: integer }
        replaced_blocks: { type: array, items: { type: string } }
        new_blocks: { type: array, items: { type: string } }
        not_reached: { type: array, items: { type: string } }
        undone: { type: [string, "null"], format: date-time }
        undone_by: { type: [string, "null"] }
        left: { type: array, items: { type: string } }
        warnings: { type: array, items: { type: string } }
    TraceReference:
      type: object
      required: [traceId]
      properties:
        traceId: { $ref: "#/components/schemas/TraceId" }
        start: { $ref: "#/components/schemas/Time" }
        end: { $ref: "#/components/schemas/Time" }
    JaegerResponse:
      type: object
      description: The envelope of Jaeger's HTTP API.
      required: [data]
      properties:
        data: { type: [array, "null"], items: {} }
        total: { type: integer }
        limit: { type: integer }
        offset: { type: integer }
        errors: { type: [array, "null"], items: { type: object } }
    DeletionReport:
      type: object
      description: What a request would change. `error` and `max_traces` come with status 409.
      required: [dry_run, traces, examples]
      properties:
        dry_run: { type: boolean }
        traces: { type: integer }
        examples: { type: array, items: {} }
        stored_traces: { type: [integer, "null"] }
        all_traces: { type: [number, "null"] }
        all_traces_estimated: { type: [boolean, "null"] }
        fraction: { type: [number, "null"] }
        kept_traces: { type: [integer, "null"] }
        changed_traces: { type: [integer, "null"] }
        changes: { type: [array, "null"], items: { type: object } }
        leftovers: { type: [array, "null"], items: { type: object } }
        warnings: { type: array, items: { type: string } }
        refusal: { type: [string, "null"] }
        error: { type: string }
        max_traces: { type: integer }

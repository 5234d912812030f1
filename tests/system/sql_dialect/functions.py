"""The forms of less common functions, in the notation of `grammar.py`.

If DuckDB lacks a function, its side computes the documented result in another way.
"""

FORMS = {
    "number": """acos(<unary>); asin(<unary>); atan(<float>); atan2(<float>, <n>); acosh(abs(<float>) + 1); asinh(<float>);
        atanh(<unary> / 2); cos(<unary>); cosh(<unary>); sin(<unary>); sinh(<unary>); tan(<unary>); tanh(<float>);
        cot(<unary> + 2); cbrt(<float>); exp(<unary>); degrees(<float>); radians(<float>); pi(); power(<unary>, <n>);
        log2(abs(<float>) + 1); log10(abs(<float>) + 1); log(2, abs(<float>) + 1); ceil(<int> / 7e0); trunc(<int> / 7e0);
        «signum¦sign»(<float>); «nanvl(<float1>, 0)¦<float1>»; gcd(<small>, <small>); lcm(<small>, <n>); floor(random());
        round((<small> / 7e0)::«numeric¦decimal(38, 10)», 2); round(<small>::decimal(18, 3) * <n>, 1); round(<small>, -1);
        (<small> & <small>); (<small> | <n>); «(<small1> XOR <n1>)¦xor(<small1>, <n1>)»; (abs(<small>) << <n>); (<small> >> <n>);
        (+ <small>); TRY_CAST(<text> AS BIGINT); CASE <small> WHEN 1 THEN 5 WHEN 200 THEN <small> ELSE 0 END;
        «nvl¦coalesce»(<small>, 3); «nvl2(<small1>, 1, 2)¦if(<small1> IS NULL, 2, 1)»; «arrow_cast(<small1>, 'Float64')¦<small1>»;
        «arrow_try_cast(<text1>, 'Int64')¦TRY_CAST(<text1> AS BIGINT)»; «cast_to_type(<small1>, 1e0)¦<small1>»;
        «try_cast_to_type(<text1>, 1)¦TRY_CAST(<text1> AS BIGINT)»; «checked_add(<small1>, 1)¦(<small1> + 1)»;
        «checked_subtract(<small1>, 1)¦(<small1> - 1)»; «checked_multiply(<small1>, 2)¦(<small1> * 2)»;
        «width_bucket(<small1>, 0, 500, 5)¦CASE WHEN <small1> < 0 THEN 0 WHEN <small1> >= 500 THEN 6 ELSE <small1> // 100 + 1 END»;
        ascii(<text>); bit_length(<text>); «octet_length¦strlen»(<text>); strlen(<text>); character_length(<text>);
        levenshtein(kind, status); «find_in_set(kind, 'client,server')¦coalesce(list_position(['client', 'server'], kind), 0)»;
        «regexp_count(name, '[a-e]')¦len(regexp_extract_all(name, '[a-e]'))»; «regexp_instr¦strpos»(name, 'a'); length(uuid()::text);
        year(<moment>); quarter(<moment>); month(<moment>); day(<moment>); dayofweek(<moment>); minute(<moment>); second(<moment>);
        date_part(<unit>, <moment>); extract(isodow FROM <moment>); epoch_ns(<moment>); «to_unixtime(<time1>)¦epoch_us(<time1>) // 1000000»;
        hour(make_time(<n>, 2, 3)); minute(«to_time('01:02:03')¦TIME '01:02:03'»); hour(<moment>::time);
        array_length(<list>); «cardinality¦len»(<list>); «array_element¦list_extract»(<list>, <n>); (<list>)[-<n>];
        «array_max¦list_max»(<list>); «array_min¦list_min»(<list>); «array_sum¦list_sum»(<list>); «array_avg¦list_avg»(<list>);
        «array_product¦list_product»(<vector>); «array_any_value¦list_any_value»(<list>); array_position(<list>, <n>);
        «array_ndims(<vector>)¦1»; «array_distance¦list_distance»(<vector>, <vector>); list_mode([<small1>, 1, <small1>]);
        «cosine_distance¦list_cosine_distance»(<vector>, <vector>); «inner_product¦list_inner_product»(<vector>, <vector>);
        «list_quantile(<list1>, 0.5)¦list_aggregate(<list1>, 'quantile_disc', 0.5)»; ({'a': <small>, 'b': name})['a'];
        «get_field(named_struct('a', <small1>), 'a')¦<small1>»; «(struct(<small1> AS a))['a']¦<small1>»;
        «("struct"(<small1>))['c0']¦<small1>»; (MAP {'a': 1, 'b': <n>})['b']; «json_length(<json1>, 'tags')¦json_array_length(<json1>, 'tags')»""",
    "string": """«btrim¦trim»(<text>, ' /'); ltrim(<text>); rtrim(<text>, 'at'); trim(LEADING '/' FROM <text>); rpad(<text>, <n>, 'ab');
        lcase(<text>); ucase(<text>); chr(65 + <n>); repeat(<text>, <n>); translate(<text>, 'a/é', 'A-');
        «initcap(kind)¦upper(kind[1]) || kind[2:]»; substring(<text> FROM <n> FOR <n>); «to_hex(duration_nanos)¦lower(hex(duration_nanos))»;
        «overlay(kind PLACING 'x' FROM 2 FOR 3)¦kind[1] || 'x' || kind[5:]»; «substr_index¦split_part»(<text>, '/', 1);
        «encode(<text1>::text, 'hex')¦lower(hex(<text1>))»; «decode('6162', 'hex')::text¦'ab'»; monthname(<moment>);
        «regexp_match(<text1>, '[0-9]+')[1]¦nullif(regexp_extract(<text1>, '[0-9]+'), '')»; «"substr"(str => name, start_pos => 2)¦name[2:]»;
        «typeof(duration_nanos)¦'Int64'»; «arrow_typeof("span.ratio")¦'Float64'»; array_to_string(split(name, '/'), '-');
        «without_ids(kind || ' 77 of job-x1')¦kind || ' {*} of {*}'»;
        «failure('condition')¦CASE WHEN status = 'error' THEN 'statusMessage = ""' END»;
        «coalesce(call_target('name'), 'none')¦'none'»;
        «attr('code')¦"span.code"::text»; «attr_list('route')[1]¦"span.route"»; «attr('rare.query')¦"span.rare.query"»;
        json_extract(<json>, '$.n')::text; json_extract_path(<json>, 'n')::text; json_extract_path_text(<json>, 'model');
        «json_as_text¦json_extract_string»(<json>, 'model'); «json_get_json¦json_extract»(<json>, 'n')::text;
        (<json> «#>> '{tags,0}'¦->> '$.tags[0]'»); (<json> «#> '{tags,1}'¦-> '$.tags[1]'»)::text; json_keys(<json>)[<n>];
        «json_get_array(<json1>, 'tags')[1]¦(<json1> -> '$.tags[0]')::text»; make_date(2024, <n>, 29)::text;
        «to_date(<day1>)¦<day1>::date»::text; CASE status WHEN «'ERROR'¦'error'» THEN name END; nullif(kind, «'SPAN_KIND_SERVER'¦'server'»)""",
    "test": """(<bool>) IS FALSE; (<bool>) IS NOT FALSE; (<bool>) IS TRUE; (<bool>) IS NOT TRUE; (<bool>) IS UNKNOWN; (<bool>) IS NOT UNKNOWN;
        <small> «<=>¦IS NOT DISTINCT FROM» <small>; <small> IS DISTINCT FROM <small>; <small> IS NOT DISTINCT FROM <small>;
        <text> ~~ 'G%'; <text> !~~ '%a'; <text> ~~* 'g%'; <text> !~~* '%A'; <text> <not> LIKE '%\\%' ESCAPE '\\';
        «<text1> ~* 'get'¦regexp_matches(<text1>, 'get', 'i')»; «<text1> !~ '^/a$'¦<text1> <> '/a'»;
        «<text1> !~* '^CART$'¦lower(<text1>) <> 'cart'»; «regexp_like¦regexp_matches»(<text>, '.*');
        «name ~ similar_to_escape('G%')¦name LIKE 'G%'»; ends_with(<text>, 'a'); prefix(<text>, 'c'); suffix(<text>, 't');
        isnan(<float>); «iszero(<small1>)¦<small1> = 0»; json_exists(<json>, '$.tags[1]'); start_time < now(); start_time < current_date;
        «hour(current_time) < 24¦true»; round((<small> / 7e0)::numeric, 1) <op> <n>; <small> <op> <quantifier> ([<small>, <n>]);
        (name, kind) = ('query', 'server'); array_has(<list>, <n>); array_has_any(<list>, [1, 200]); array_has_all(<list>, [<n>]);
        array_has([<small>, <n>], <small>); list_contains([1, NULL, <n>], <small>); array_has([0, 1, 2, <n>], <small>);
        <list> @> [<n>]; [<n>] <@ <list>; «empty(<list1>)¦len(<list1>) = 0»; <small> <not> IN (<small>, <small>, 1, 2)""",
    "list": """«make_array¦list_value»(<small>, <n>); list_value(<n>, <small>); array_append(<list>, <small>); array_prepend(<small>, <list>);
        array_concat(<list>, <list>); (<list> || <list>); array_slice(<list>, <n>, 3); (<list>)[1:<n>]; array_reverse(<list>);
        array_pop_back(<list>); array_pop_front(<list>); array_sort(<list>, 'DESC', 'NULLS LAST'); flatten([<list>, <list>]);
        «array_compact(<list1>)¦[x FOR x IN <list1> IF x IS NOT NULL]»; «array_remove_all(<list1>, 1)¦[x FOR x IN <list1> IF x IS DISTINCT FROM 1]»;
        «array_replace_all(<list1>, 1, 9)¦[if(x = 1, 9, x) FOR x IN <list1>]»""",
    "collection": """<list>; array_sort(array_distinct(<vector>)); array_sort(array_intersect(<vector>, <vector>));
        array_sort(«array_union(<vector1>, <vector2>)¦list_distinct(<vector1> || <vector2>)»);
        array_sort(«array_except(<vector1>, [1])¦list_distinct([x FOR x IN <vector1> IF x <> 1])»);
        «array_remove([1, <small1>], 1)¦[<small1>]»; «array_remove_n([1, 1, <small1>], 1, 2)¦[<small1>]»;
        «array_replace([1, <small1>], 1, 9)¦[9, <small1>]»; «array_replace_n([1, 1, <small1>], 1, 9, 2)¦[9, 9, <small1>]»;
        «array_positions(<vector1>, 1)¦[i FOR i IN [1, 2] IF <vector1>[i] = 1]»; «array_dims(<vector>)¦[2]»;
        «array_add(<vector1>, [1, 1])¦[x + 1 FOR x IN <vector1>]»; «array_subtract(<vector1>, [1, 1])¦[x - 1 FOR x IN <vector1>]»;
        «array_scale(<vector1>, 2)¦[x * 2 FOR x IN <vector1>]»; string_to_array(name, '/');
        «array_normalize(<vector1>)¦[x / sqrt(list_inner_product(<vector1>, <vector1>)) FOR x IN <vector1>]»;
        «arrays_zip¦list_zip»(<vector>, <list>); map_keys(<map>); map_values(<map>); map_entries(<map>); map_extract(<map>, 'b')""",
    "instant": """to_timestamp(<small>); «to_timestamp_seconds¦to_timestamp»(<small>); «to_timestamp_millis¦epoch_ms»(<small>);
        «to_timestamp_micros¦make_timestamp»(<small>); «to_timestamp_nanos(duration_nanos)¦make_timestamp(duration_nanos // 1000)»;
        «from_unixtime¦to_timestamp»(<small>); date_add(<moment>, <interval>); strptime(<day>, '%Y-%m-%d'); «to_local_time¦»(<local>);
        «date_bin¦time_bucket»(<interval>, <moment>, TIMESTAMP '2001-02-03 04:05:06')""",
    "statistic": """«approx_count_distinct(¦count(DISTINCT »kind); «approx_distinct(¦count(DISTINCT »status); any_value(<constant>);
        arbitrary(<constant>); «approx_median¦max»(<constant>); «approx_quantile(<constant1>, 0.5)¦max(<constant1>)»;
        «approx_percentile_cont(<constant1>, 0.9)¦max(<constant1>)»; «approx_percentile_cont_with_weight(<constant1>, 1, 0.5)¦max(<constant1>)»;
        round(«sketch_percentile(percentile_sketch("span.retries"), 0.5)¦quantile_disc("span.retries", 0.5)»); mode(<constant>);
        array_agg(<small> ORDER BY span_id DESC) <filter>; bit_and(<small>); bit_or(<small>); bit_xor(<small>); «every¦bool_and»(<bool>);
        «¦nullif(»corr(<pair>)«¦, 'nan'::double)»; covar_pop(<pair>); covar_samp(<pair>); regr_avgx(<pair>); regr_avgy(<pair>); regr_count(<pair>);
        regr_intercept(<pair>); «¦if(regr_syy(<pair1>) = 0, NULL, »regr_r2(<pair1>)«¦)»;
        regr_slope(<pair>); regr_sxx(<pair>); regr_sxy(<pair>); regr_syy(<pair>);
        stddev_pop(<small>); «var¦var_samp»(<small>); var_pop(<small>); arg_min(<text>, span_id); last(<small> ORDER BY span_id);
        «first_value¦first»(<small> ORDER BY span_id) <filter>; «nth_value(<small1>, 2 ORDER BY span_id)¦list(<small1> ORDER BY span_id)[2]»;
        group_concat(kind ORDER BY span_id); percentile_cont(<fraction>) WITHIN GROUP (ORDER BY <small> <direction>);
        avg(DISTINCT <small>); round(avg(<small>)::«numeric¦decimal(38, 10)», 7); median(DISTINCT <small>)""",
}

LEAVES = {
    "small": '"span.code"; "span.retries"; "span.mixed"; (duration_nanos % 7)',
    "unary": '("span.retries" / 7e0); (duration_nanos % 7 / 7e0)',
    "list": "[<small>, <n>, <small>]; ARRAY[1, <n>]",
    "vector": "[duration_nanos % 7, <n>]",
    "map": "map(['a', 'b'], [<n>, 5])",
    "constant": "(length(span_id)::bigint + <n>)",
    "pair": '"span.code", "span.retries"; "span.ratio", duration_nanos % 7',
    "direction": "ASC; DESC",
}

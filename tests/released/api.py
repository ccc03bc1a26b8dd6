#!/usr/bin/env python3
"""Writes the files of a release's api/, except mod.rs, from its rustdoc JSON (format 61).

In a checkout of the release:

    RUSTC_BOOTSTRAP=thalweg cargo rustdoc --lib --features async,avro,cron,kafka,metrics,s3,serde,server,simulation,zstd \\
        -- -Z unstable-options --output-format json --document-hidden-items
    api.py target/doc/thalweg.json OUT_DIR [EARLIER_JSON] && cargo fmt

Leave out the features that the release does not have. With the JSON of the previous release, only the additions are written.
"""
import collections
import json
import re
import subprocess
import sys
import textwrap

crate = json.load(open(sys.argv[1]))
index = {int(id): item for id, item in crate["index"].items()}

PRELUDE = set("""AsRef Box Clone Copy Default Drop Eq ExactSizeIterator Fn FnMut FnOnce From Future Into IntoIterator Iterator
    Option Ord PartialEq PartialOrd Send Sized String Sync Unpin Vec""".split())
AUTO = ["Send", "Sync", "Unpin", "UnwindSafe", "RefUnwindSafe"]
UNNAMEABLE = {"Drop", "Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"}
IMPLIED = {"Copy": "Clone", "Eq": "PartialEq", "Ord": "PartialOrd"}
# The tests always have the features async and simulation.
FEATURES = {"kafka": "src/kafka", "server": "server|src/testing", "avro": "avro", "serde": "json",
            "cron": "recurring"}


def unpack(tagged):
    return (tagged, None) if isinstance(tagged, str) else next(iter(tagged.items()))


paths = collections.defaultdict(list)  # of each public item, the preferred one first
modules = []


def walk(module, path):
    for id in module["inner"]["module"]["items"]:
        name, item = index[id]["name"], index[id]
        if use := item["inner"].get("use"):
            name, item = use["name"], index[use["id"]]
        if "module" in item["inner"]:
            modules.append(path + [name])
            walk(item, path + [name])
        else:
            paths[item["id"]].append(path + [name])


walk(index[crate["root"]], [])
owners = collections.Counter(known[0][-1] for known in paths.values())
imports, features = set(), set()  # of the text that is being rendered


def feature_of(item):
    named = re.findall(r'CfgTrace\(\[NameValue \{ name: "feature", value: Some\("(\w+)"', "".join(
        attr.get("other", "") for attr in item["attrs"] if isinstance(attr, dict)))
    file = (item["span"] or {}).get("filename", "")
    return {feature for feature, files in FEATURES.items() if feature in named or re.search(files, file)}


def name_of(id):
    if id in paths:
        features.update(feature_of(index[id]))
        path = paths[id][0]
        if owners[path[-1]] > 1:
            imports.add("thalweg::" + path[0])
            return "::".join(path)
        imports.add("thalweg::" + "::".join(path))
        return path[-1]
    first, *middle, name = crate["paths"][str(id)]["path"]
    if first not in ("std", "core", "alloc"):
        return {"DeserializeOwned": "serde::de::DeserializeOwned"}.get(name, f"{first.replace('serde_core', 'serde')}::{name}")
    if name in owners:
        return f"std::{middle[0]}::{name}"
    if name not in PRELUDE:
        imports.add(f"std::{middle[0]}::{name}")
    return name


def show_path(path, more=()):
    kind, args = unpack(path["args"] or "none")
    name = name_of(path["id"])
    if kind == "parenthesized":
        return f"{name}({', '.join(map(show, args['inputs']))})" + (f" -> {show(args['output'])}" if args["output"] else "")
    shown = [arg.get("lifetime") or show(arg["type"]) for arg in args["args"]] if args else []
    shown += [f"{it['name']} = {show(it['binding']['equality']['type'])}" for it in args["constraints"]] if args else []
    shown += more
    return name + (f"<{', '.join(shown)}>" if shown else "")


def show_bounds(bounds):
    def show_bound(bound):
        if "outlives" in bound:
            return bound["outlives"]
        bound = bound["trait_bound"]
        binder = f"for<{', '.join(it['name'] for it in bound['generic_params'])}> " if bound["generic_params"] else ""
        return binder + ("?" if bound["modifier"] == "maybe" else "") + show_path(bound["trait"])
    return " + ".join(show_bound(bound) for bound in bounds if "use" not in bound)


def show(type):
    kind, it = unpack(type)
    if kind == "resolved_path":
        return show_path(it)
    if kind in ("generic", "primitive"):
        return it
    if kind == "borrowed_ref":
        target = show(it["type"])
        target = f"({target})" if re.match(r"(dyn|impl) [^<(]* \+ |(dyn|impl) .*[>)] \+ [^>]*$", target) else target
        return "&" + (it["lifetime"] + " " if it["lifetime"] else "") + ("mut " if it["is_mutable"] else "") + target
    if kind == "tuple":
        return f"({', '.join(map(show, it))})"
    if kind == "slice":
        return f"[{show(it)}]"
    if kind == "array":
        return f"[{show(it['type'])}; {it['len']}]"
    if kind == "impl_trait":
        return "impl " + show_bounds(it)
    if kind == "dyn_trait":
        return "dyn " + " + ".join([show_path(t["trait"]) for t in it["traits"]] + [it["lifetime"]] * bool(it["lifetime"]))
    if kind == "qualified_path" and "generic" not in it["self_type"]:
        return f"<{show(it['self_type'])} as {show_path(it['trait'])}>::{it['name']}"
    if kind == "qualified_path":
        return f"{show(it['self_type'])}::{it['name']}"
    raise ValueError(type)


def show_generics(generics):
    """Returns `[A: Bound, ..]`, with the where clause folded in, or nothing."""
    params = {}
    for param in generics["params"]:
        kind, it = unpack(param["kind"])
        if not it.get("is_synthetic"):
            params[param["name"]] = [show_bounds(it["bounds"])] if kind == "type" else it["outlives"]
    for predicate in generics["where_predicates"]:
        predicate = predicate["bound_predicate"]
        params.setdefault(show(predicate["type"]), []).append(show_bounds(predicate["bounds"]))
    bounded = [(name, " + ".join(dict.fromkeys(filter(None, bounds)))) for name, bounds in params.items()]
    declared = {param["name"] for param in generics["params"]}
    own = ", ".join(name + (": " + bounds if bounds else "") for name, bounds in bounded if name in declared)
    rest = ", ".join(f"{name}: {bounds}" for name, bounds in bounded if name not in declared)
    return (f"[{own}]" if own else ""), (f" where [{rest}]" if rest else "")


files = collections.defaultdict(lambda: collections.defaultdict(list))  # file, (macro, head): entries
file_imports = collections.defaultdict(set)


def add(module, macro, head, entry):
    file = next((feature for feature in FEATURES if feature in features), module)
    files[file][macro, head].append(entry)
    file_imports[file] |= imports


def begin(*items):
    imports.clear()
    features.clear()
    features.update(*map(feature_of, items))


ELIDED = r"&(?!')|'_"


def name_elided(text):
    return re.sub(ELIDED, lambda found: "&'s " if found[0] == "&" else "'s", text)


def add_function(module, item, impl=None, trait=None):
    begin(item, *([impl] if impl else []))
    function = item["inner"]["function"]
    if impl:
        owner = show(impl["inner"]["impl"]["for"])
        head = f"{show_generics(impl['inner']['impl']['generics'])[0]} {owner}".strip()
    elif trait:
        owner, params = "S", [param["name"] for param in trait["inner"]["trait"]["generics"]["params"]]
        bound = name_of(trait["id"]) + (f"<{', '.join(params)}>" if params else "")
        head, implementor = "trait " + name_of(trait["id"]), [re.sub(r"^\w+", r"\g<0>: ?Sized", it) for it in params] + [f"S: {bound}"]
    else:
        owner, head = "", "in " + "::".join(["thalweg"] + paths[item["id"]][0][:-1])
    inputs = [("this" if name == "self" else name if name.isidentifier() and name != "_" else f"arg{at}", show(type))
              for at, (name, type) in enumerate(function["sig"]["inputs"])]
    output = show(function["sig"]["output"]) if function["sig"]["output"] else "()"
    generics, where = show_generics(function["generics"])
    if trait:
        generics = f"[{', '.join(filter(None, [generics[1:-1]] + implementor))}]"
    if impl:
        where = where or show_generics(impl["inner"]["impl"]["generics"])[1]
    receiver = inputs[0][1] if inputs and inputs[0][0] == "this" else None
    own = lambda text: re.sub(r"\bSelf\b", owner, text)
    is_plain = not (generics or where or function["header"]["is_async"] or function["header"]["is_const"] or "[" in head)
    is_plain = is_plain and "'" not in owner + "".join(type for _, type in inputs)
    if is_plain and receiver == "Self" and output == "Self" and len(inputs) == 2:
        return add(module, "setters", head, f"{item['name']}({own(inputs[1][1])})")
    if is_plain and receiver == "&Self" and len(inputs) == 1:
        return add(module, "getters", head, f"{item['name']} -> {own(output)}")
    # Without `self`, an elided lifetime of the result needs a name.
    has_others = "'" in owner or any(re.search("[&']", type) for _, type in inputs[1:])
    if receiver and receiver.startswith("&") and has_others and re.search(ELIDED, output):
        inputs[0] = ("this", "&'s " + receiver[1:])
        output = name_elided(output)
        generics = "['s, " + generics[1:] if generics else "['s]"
    if function["header"]["is_async"]:
        is_generic = "[" in head + generics or any("impl " in type for _, type in inputs)
        output = f"impl Future<Output = {output}>" + ("" if is_generic else " + Send")
    arguments = ", ".join(f"{name}: {type}" for name, type in inputs)
    entry = f"fn {item['name']}{generics}({arguments})" + (f" -> {output}" if output != "()" else "") + where + ";"
    add(module, "const_functions" if function["header"]["is_const"] else "functions", head, own(entry))


def add_trait_impl(module, item):
    begin(item)
    impl = item["inner"]["impl"]
    if impl["is_negative"] or impl["trait"]["path"] in UNNAMEABLE:
        return
    members = [index[id] for id in impl["items"]]
    types = [f"{it['name']} = {show(it['inner']['assoc_type']['type'])}" for it in members if "assoc_type" in it["inner"]]
    generics, where = show_generics(impl["generics"])
    owner = show(impl["for"])
    bound = re.sub(r"\bSelf\b", owner, show_path(impl["trait"], types))
    if not types and re.search(ELIDED, bound):
        bound = "for<'s> " + name_elided(bound)
    add(module, "implements", f"{generics} {owner}{where}".strip(), bound)


def show_fields(ids):
    return [f"{index[id]['name']}: {show(index[id]['inner']['struct_field'])}" for id in ids]


def add_shape(module, item):
    kind, it = unpack(item["inner"])
    begin(item)
    arguments = ["'static" if "lifetime" in param["kind"] else "u8" for param in it["generics"]["params"]]
    name, is_open = name_of(item["id"]), "non_exhaustive" in item["attrs"]
    if kind == "struct":
        shape, fields = unpack(it["kind"])
        if shape == "unit":
            add(module, "values", "", f"{name}: {name}")
        elif shape == "plain" and fields["fields"]:
            head = name + (f"<{', '.join(arguments)}>" if arguments else "")
            for field in show_fields(fields["fields"]):
                field = re.sub(r"\bT\b", "u8", re.sub(r"'[a-z]\b", "'static", field))
                add(module, "fields" if is_open or fields["has_stripped_fields"] else "all_fields", head, field)
        else:
            assert shape == "plain" or not any(fields), name
        return
    for variant in map(index.get, it["variants"]):
        shape, fields = unpack(variant["inner"]["variant"]["kind"])
        ids = fields["fields"] if shape == "struct" else fields or []
        entry = variant["name"] + (f" {{ {', '.join(show_fields(ids))} }}" if ids else "")
        is_matched_only = "non_exhaustive" in variant["attrs"]
        add(module, "open_variants" if is_matched_only else "variants" if is_open else "all_variants", name, entry)


done = set()
for id, known in paths.items():
    item, module = index[id], known[0][0] if len(known[0]) > 1 else "root"
    kind, it = unpack(item["inner"])
    for path in known:
        begin(item)
        add("paths", "paths", "::".join(["thalweg"] + path[:-1]), path[-1])
    begin(item)
    if kind == "function":
        add_function(module, item)
    elif kind == "constant":
        add(module, "values", "", f"{name_of(id)}: {show(it['type'])}")
    elif kind == "type_alias":
        params = ["'static" if "lifetime" in param["kind"] else param["name"] for param in it["generics"]["params"]]
        entry = name_of(id) + (f"<{', '.join(params)}>" if params else "") + " = " + show(it["type"])
        add(module, "aliases", "", re.sub(r"\b[TE]\b", "u8", re.sub(r"'[a-z]\b", "'static", entry)))
    elif kind == "trait":
        for member in map(index.get, it["items"]):
            if "function" in member["inner"]:
                add_function(module, member, trait=item)
    else:
        add_shape(module, item)
    for impl in map(index.get, it.get("impls", it.get("implementations", []))):
        if impl["id"] in done or impl["inner"]["impl"]["blanket_impl"]:
            continue
        done.add(impl["id"])
        if impl["inner"]["impl"]["trait"]:
            add_trait_impl(module, impl)
            continue
        for member in map(index.get, impl["inner"]["impl"]["items"]):
            if "function" in member["inner"]:
                add_function(module, member, impl)
            else:
                begin(member)
                owner = show(impl["inner"]["impl"]["for"])
                type = show(member["inner"]["assoc_const"]["type"]).replace("Self", owner)
                add(module, "values", "", f"{owner}::{member['name']}: {type}")
begin()
for path in modules:
    if path[0] == "manual" and len(path) == 2:
        add("paths", "paths", "thalweg::manual", path[1])

if sys.argv[2] == "--list":
    json.dump([[*block, entry] for blocks in files.values() for block, entries in blocks.items() for entry in entries], sys.stdout)
    sys.exit()
earlier = set()
for path in sys.argv[3:]:
    earlier.update(map(tuple, json.loads(subprocess.check_output([sys.executable, __file__, path, "--list"]))))


def wrap(entries, separator):
    glued = separator.join(entry.replace(" ", "\0") for entry in entries)
    return textwrap.fill(glued, 120, initial_indent="    ", subsequent_indent="    ", break_long_words=False,
                         break_on_hyphens=False).replace("\0", " ")


for file, blocks in files.items():
    body = ""
    for (macro, head), entries in blocks.items():
        added = [entry for entry in entries if (macro, head, entry) not in earlier]
        if not added:
            continue
        entries, separator = entries if macro.startswith("all_") else added, ", "
        if macro == "implements":
            entries = sorted(set(entries) - {IMPLIED.get(entry) for entry in entries})
            auto = [entry for entry in entries if entry in AUTO]
            entries = [entry for entry in entries if entry not in auto] + ["Plain"] if len(auto) == len(AUTO) else entries
            separator = " + "
        head += " =>" if head else ""
        line = f"{macro}! {{ {head} {separator.join(entries)} }}".replace("  ", " ")
        if macro.endswith("functions") and (len(entries) > 1 or len(line) > 120):
            line = f"{macro}! {{ {head}\n" + "".join(f"    {entry}\n" for entry in entries) + "}"
        elif len(line) > 120:
            line = f"{macro}! {{ {head}".rstrip() + f"\n{wrap(entries, separator)}\n}}"
        body += line + "\n"
    if not body:
        continue
    uses = collections.defaultdict(list)
    for path in sorted(file_imports[file] | {"crate::api::Plain"}):
        parent, name = path.rsplit("::", 1)
        if file != "paths" and re.search(rf"(?<![:\w]){name}\b", body):
            uses[parent].append(name)
    groups = ["".join(f"use {parent}::{{{', '.join(names)}}};\n" for parent, names in uses.items() if parent.startswith(root))
              for root in ("std", "thalweg", "crate")]
    subject = {"paths": "Every path by which an item can be imported", "root": "Items that only the crate's root exports"}.get(
        file, f"Items of the feature `{file}`" if file in FEATURES else f"Items of `thalweg::{file}`")
    with open(f"{sys.argv[2]}/{file}.rs", "w") as out:
        out.write("\n".join([f"//! {subject}. Generated by `api.py`.\n", *filter(None, groups), body]))

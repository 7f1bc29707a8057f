"""Check the names and types in T-SQL against the syntax tree of the schema.

The parser checks only syntax. A kind of node that has no rule here is an error, so that nothing
passes unchecked. Types compare as `int`, `binary`, `text` or `time`; None stands for NULL.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from tests.tsql.parsing import InvalidSql

_INTEGERS = {"bigint": 8, "int": 4, "tinyint": 1}
_KINDS = {
    **dict.fromkeys(_INTEGERS, "int"),
    **dict.fromkeys(("binary", "varbinary"), "binary"),
    **dict.fromkeys(("varchar", "nvarchar"), "text"),
}
_AGGREGATES = {"count", "min", "max", "sum"}
_FUNCTIONS = {
    **dict.fromkeys(("count", "datalength", "charindex", "datediff_big", "object_id"), "int"),
    "ident_current": "int",
    "has_perms_by_name": "int",
    **dict.fromkeys(("xact_state", "current_transaction_id"), "int"),
    **dict.fromkeys(
        ("db_name", "user_name", "schema_name", "quotename", "type_name", "serverproperty"), "text"
    ),
    **dict.fromkeys(("min", "max", "sum", "abs", "substring"), "as its first argument"),
    "databasepropertyex": "text",
    "sysutcdatetime": "time",
}
_CATALOG = {
    "sys.objects": "",
    "sys.sequences": "object_id current_value",
    "sys.columns": "object_id user_type_id max_length",
    "sys.indexes": "object_id is_unique is_disabled",
    "sys.databases": "is_read_committed_snapshot_on snapshot_isolation_state compatibility_level",
}
"""The integer columns of the catalog views that are used; each also has `name`."""
_EXCLUSIVE_HINTS = (
    {"PagLock", "NoLock", "ReadCommittedLock", "Rowlock", "TabLock", "TabLockX"},
    {"HoldLock", "NoLock", "ReadCommitted", "RepeatableRead", "Serializable"},
)
_WITHOUT_NAMES = {
    *("BeginTransactionStatement", "CommitTransactionStatement", "SaveTransactionStatement"),
    *("RollbackTransactionStatement", "SetTransactionIsolationLevelStatement"),
    *("PredicateSetStatement", "SetCommandStatement", "RaiseErrorStatement"),
    "AlterDatabaseSetStatement",
}
_MAX_PARAMETERS = 2100


class Column(NamedTuple):
    kind: str | None
    type: str = ""
    size: int = -1
    """Its bytes, or -1 for `max`."""
    required: bool = False


@dataclass(eq=False)
class Table:
    columns: dict[str, Column]
    indexes: dict[str, list[str]] = field(default_factory=dict)
    unique: set[str] = field(default_factory=set)


def require(holds, problem):
    if not holds:
        raise InvalidSql(problem)


class Checker:
    """Checks batches; those that create objects add them to the schema."""

    def __init__(self, parse):
        self._parse = parse
        self.sequences = set()
        self.tables = {
            view: Table({"name": Column("text"), **dict.fromkeys(names.split(), Column("int"))})
            for view, names in _CATALOG.items()
        }

    def check(self, sql, declared=""):
        """Raise InvalidSql, or return the column types of each result set."""
        batch = _Batch(self)
        batch.run(self._parse(f"declare {declared}") if declared else [])
        batch.run(self._parse(sql))
        return batch.results


def _name(node):
    return ".".join(part["Value"] for part in node["Identifiers"])


def _column_name(node):
    return node["MultiPartIdentifier"]["Identifiers"][-1]["Value"]


def _nodes(tree, *, skip=lambda _: False):
    for one in tree if isinstance(tree, list) else [tree]:
        if isinstance(one, dict) and not skip(one):
            yield one
            for child in one.values():
                yield from _nodes(child, skip=skip)


def _is_subquery(node):
    return node["is"] == "ScalarSubquery"


def _is_aggregate(node):
    return node["is"] == "FunctionCall" and node["FunctionName"]["Value"] in _AGGREGATES


def _typed(node):
    name = _name(node["Name"])
    require(name in _KINDS, f"unknown type {name}")
    require(name in _INTEGERS or node["Parameters"], f"{name} without a length is cut short")
    size = _INTEGERS.get(name) or node["Parameters"][0]["Value"]
    return Column(_KINDS[name], name, -1 if size == "max" else int(size))


def _same(*kinds):
    found = sorted(set(kinds) - {None})
    require(len(found) <= 1, f"implicit conversion between {' and '.join(found)}")
    return found[0] if found else None


def _same_rows(first, second):
    require(len(first) == len(second), f"{len(first)} columns against {len(second)}")
    return [_same(*pair) for pair in zip(first, second, strict=True)]


class _Batch:
    """A scope is a list of FROM clauses, innermost first; each maps aliases to tables."""

    def __init__(self, checker):
        self.checker = checker
        self.variables = {}
        self.results = []

    # Statements

    def run(self, statements):
        for node in statements:
            if node["is"] not in _WITHOUT_NAMES:
                rule = self._STATEMENTS.get(node["is"])
                require(rule, f"no rule for {node['is']}")
                rule(self, node)

    def _create_sequence(self, node):
        self.checker.sequences.add(_name(node["Name"]))

    def _create_table(self, node):
        self.checker.tables[_name(node["SchemaObjectName"])] = self._definition(node["Definition"])

    def _add_columns(self, node):
        self._definition(node["Definition"], self._table(_name(node["SchemaObjectName"])))

    def _definition(self, node, table=None):
        table = table or Table({})
        for one in node["ColumnDefinitions"]:
            column, default = _typed(one["DataType"]), one["DefaultConstraint"]
            # Otherwise the session's ANSI_NULL_DFLT_ON decides.
            require(one["Constraints"], "a column needs NULL or NOT NULL")
            optional = one["Constraints"][0]["Nullable"] or default or one["IdentityOptions"]
            table.columns[one["ColumnIdentifier"]["Value"]] = column._replace(required=not optional)
            if default:
                _same(column.kind, self._kind(default["Expression"], []))
        for one in node["TableConstraints"]:
            if one["is"] == "CheckConstraintDefinition":
                self._kind(one["CheckCondition"], [{"": table}])
            else:
                self._index(table, one["ConstraintIdentifier"], one, most=900, unique=True)
        return table

    def _create_index(self, node):
        table = self._table(_name(node["OnName"]))
        require(not node["FilterPredicate"], "a filtered index depends on every writer's options")
        self._index(table, node["Name"], node, most=1700, unique=node["Unique"])
        for one in node["IncludeColumns"]:
            self._kind(one, [{"": table}])

    def _index(self, table, name, node, *, most, unique):
        keys = [self._resolve(one["Column"], [{"": table}])[1] for one in node["Columns"]]
        sizes = [table.columns[key].size for key in keys]
        require(min(sizes) > 0 and sum(sizes) <= most, f"an index key has at most {most} bytes")
        table.indexes[name["Value"]] = keys
        if unique:
            table.unique.add(name["Value"])

    def _alter_table(self, node):
        self._table(_name(node["SchemaObjectName"]))

    def _alter_index(self, node):
        self._table(_name(node["OnName"]))

    def _drop(self, node):
        known = self.checker.tables if "Table" in node["is"] else self.checker.sequences
        for name in map(_name, node["Objects"]):
            require(name in known, f"unknown object {name}")

    def _declare(self, node):
        for one in node["Declarations"]:
            kind = _typed(one["DataType"]).kind
            if one["Value"]:
                _same(kind, self._kind(one["Value"], []))
            self._add_variable(one, kind)

    def _declare_table(self, node):
        self._add_variable(node["Body"], self._definition(node["Body"]["Definition"]))

    def _add_variable(self, node, value):
        name = node["VariableName"]["Value"]
        require(name not in self.variables, f"{name} is declared twice")
        self.variables[name] = value

    def _set(self, node):
        _same(self._kind(node["Variable"], []), self._kind(node["Expression"], []))

    def _branch(self, node):
        self._kind(node["Predicate"], [])
        self.run(filter(None, map(node.get, ("Statement", "ThenStatement", "ElseStatement"))))

    def _block(self, node):
        self.run(node["StatementList"]["Statements"])

    def _execute(self, node):
        node = node["ExecuteSpecification"]
        called = node["ExecutableEntity"]
        name = _name(called["ProcedureReference"]["ProcedureReference"]["Name"])
        named = {
            one["Variable"]["Name"]: self._kind(one["ParameterValue"], [])
            for one in called["Parameters"]
            if one["Variable"]
        }
        if name == "sys.sp_getapplock":
            assert named == {"@Resource": "text", "@LockMode": "text", "@LockTimeout": "int"}
            _same("int", self._kind(node["Variable"], []))
            return
        require(name == "sys.sp_executesql", f"unknown procedure {name}")
        require(len(called["Parameters"]) <= _MAX_PARAMETERS, "too many parameters")
        texts = [one["ParameterValue"] for one in called["Parameters"] if not one["Variable"]]
        require(all(text["IsNational"] for text in texts), "sp_executesql needs N'...'")
        inner = _Batch(self.checker)
        for text in texts[1:]:
            inner.run(self.checker._parse(f"declare {text['Value']}"))
        require(list(inner.variables) == list(named), "the arguments differ from the parameters")
        _same_rows(list(inner.variables.values()), list(named.values()))
        inner.run(self.checker._parse(texts[0]["Value"]))
        self.results += inner.results

    def _select(self, node):
        require(not node["WithCtesAndXmlNamespaces"], "no rule for WITH")
        if columns := self._query(node["QueryExpression"], []):
            self.results.append([kind for _, kind in columns])

    def _insert(self, node):
        node = node["InsertSpecification"]
        (table,) = self._sources(node["Target"], [], {}).values()
        names = [self._resolve(one, [{"": table}])[1] for one in node["Columns"]]
        for name, column in table.columns.items():
            require(name in names or not column.required, f"no value for {name}")
        source = node["InsertSource"]
        if "Select" in source:
            rows = [[kind for _, kind in self._query(source["Select"], [])]]
        else:
            rows = [[self._kind(v, []) for v in row["ColumnValues"]] for row in source["RowValues"]]
        for row in rows:
            _same_rows([table.columns[name].kind for name in names], row)
        if output := node["OutputClause"]:
            scope = [{"inserted": table}]
            self.results.append(
                [self._kind(v["Expression"], scope) for v in output["SelectColumns"]]
            )

    def _change(self, node):
        node = node.get("UpdateSpecification") or node["DeleteSpecification"]
        hints = node["Target"]["TableHints"]
        require(not any("Index" in one["is"] for one in hints), "an index hint belongs in FROM")
        sources = self._from(node, []) or self._sources(node["Target"], [], {})
        name = _name(node["Target"]["SchemaObject"])
        require(name in sources, f"the target {name} is not in FROM")
        for table in _nodes(node, skip=_is_subquery):
            if table.get("TableHints") and name == (table["Alias"] or {}).get("Value"):
                columns = any(hint.get("ColumnValues") for hint in table["TableHints"])
                require(not columns, "FORCESEEK on a target takes no parameters")
        for one in node.get("SetClauses", ()):
            target = self._kind(one["Column"], [{name: sources[name]}])
            _same(target, self._kind(one["NewValue"], [sources]))
        self._clauses(node, [sources])

    _STATEMENTS = {  # noqa: RUF012
        "CreateSequenceStatement": _create_sequence,
        "CreateTableStatement": _create_table,
        "CreateIndexStatement": _create_index,
        "AlterTableSetStatement": _alter_table,
        "AlterTableAddTableElementStatement": _add_columns,
        "AlterTableDropTableElementStatement": _alter_table,
        "AlterIndexStatement": _alter_index,
        "DropTableStatement": _drop,
        "DropSequenceStatement": _drop,
        "DeclareVariableStatement": _declare,
        "DeclareTableVariableStatement": _declare_table,
        "SetVariableStatement": _set,
        "IfStatement": _branch,
        "WhileStatement": _branch,
        "BeginEndBlockStatement": _block,
        "ExecuteStatement": _execute,
        "SelectStatement": _select,
        "InsertStatement": _insert,
        "UpdateStatement": _change,
        "DeleteStatement": _change,
    }

    # Queries

    def _query(self, node, outer):
        """Return the name and type of each column."""
        if node["is"] == "BinaryQueryExpression":
            first, second = (
                self._query(node[f"{side}QueryExpression"], outer) for side in ("First", "Second")
            )
            kinds = _same_rows([kind for _, kind in first], [kind for _, kind in second])
            return [(name, kind) for (name, _), kind in zip(first, kinds, strict=True)]
        require(node["is"] == "QuerySpecification", f"no rule for {node['is']}")
        scope = [self._from(node, outer), *outer]
        columns = []
        for one in node["SelectElements"]:
            if one["is"] == "SelectStarExpression":
                columns += [(n, c.kind) for t in scope[0].values() for n, c in t.columns.items()]
            elif one["is"] == "SelectSetVariable":
                _same(self._kind(one["Variable"], []), self._kind(one["Expression"], scope))
            else:
                value = one["Expression"]
                name = _column_name(value) if "MultiPartIdentifier" in value else None
                columns.append(
                    ((one["ColumnName"] or {}).get("Value", name), self._kind(value, scope))
                )
        self._clauses(node, scope)
        self._grouping(node, scope)
        return columns

    def _clauses(self, node, scope):
        for clause in filter(None, map(node.get, ("WhereClause", "HavingClause"))):
            self._kind(clause["SearchCondition"], scope)
        for one in (node.get("OrderByClause") or {}).get("OrderByElements", ()):
            self._kind(one["Expression"], scope)
        if top := node.get("TopRowFilter"):
            _same("int", self._kind(top["Expression"], []))
        if offset := node.get("OffsetClause"):
            for one in filter(None, (offset["OffsetExpression"], offset["FetchExpression"])):
                _same("int", self._kind(one, []))

    def _grouping(self, node, scope):
        shown = [*node["SelectElements"], node["HavingClause"], node["OrderByClause"]]
        groups = (node["GroupByClause"] or {}).get("GroupingSpecifications", [])
        if not (groups or any(map(_is_aggregate, _nodes(shown, skip=_is_subquery)))):
            return
        grouped = [self._resolve(one["Expression"], scope) for one in groups]
        for one in _nodes(shown, skip=lambda one: _is_subquery(one) or _is_aggregate(one)):
            if one["is"] == "ColumnReferenceExpression":
                require(self._resolve(one, scope) in grouped, f"{_column_name(one)} is not grouped")

    def _from(self, node, outer):
        sources = {}
        for one in (node["FromClause"] or {}).get("TableReferences", ()):
            self._sources(one, outer, sources)
        return sources

    def _sources(self, node, outer, sources):
        """Add the tables of a FROM item to `sources`, and return that."""
        alias = (node.get("Alias") or {}).get("Value", "")
        match node["is"]:
            case "QualifiedJoin":
                self._sources(node["FirstTableReference"], outer, sources)
                self._sources(node["SecondTableReference"], outer, sources)
                self._kind(node["SearchCondition"], [sources, *outer])
                return sources
            case "UnqualifiedJoin" if node["UnqualifiedJoinType"] == "CrossApply":
                self._sources(node["FirstTableReference"], outer, sources)
                return self._sources(node["SecondTableReference"], [dict(sources), *outer], sources)
            case "NamedTableReference":
                table = self._table(name := _name(node["SchemaObject"]))
                alias = alias or name
                self._hints(table, node["TableHints"])
            case "VariableTableReference":
                table = self._kind(node["Variable"], [])
            case "OpenJsonTableReference":
                require(self._kind(node["Variable"], outer) == "text", "OPENJSON needs text")
                items = [one["ColumnDefinition"] for one in node["SchemaDeclarationItems"]]
                table = Table(
                    {c["ColumnIdentifier"]["Value"]: _typed(c["DataType"]) for c in items}
                )
            case "QueryDerivedTable":
                columns = self._query(node["QueryExpression"], outer)
                table = Table({name: Column(kind) for name, kind in columns if name})
                require(len(table.columns) == len(columns), "each column needs a name of its own")
            case other:
                raise InvalidSql(f"no rule for {other}")
        require(alias not in sources, f"{alias} is in FROM twice")
        sources[alias] = table
        return sources

    def _table(self, name):
        require(name in self.checker.tables, f"unknown table {name}")
        return self.checker.tables[name]

    def _hints(self, table, hints):
        kinds = {one["HintKind"] for one in hints}
        require(all(len(kinds & group) <= 1 for group in _EXCLUSIVE_HINTS), "conflicting hints")
        require("ReadPast" not in kinds or "ReadCommittedLock" in kinds, "READPAST needs locks")
        for hint in hints:
            for index in filter(None, [*hint.get("IndexValues", ()), hint.get("IndexValue")]):
                require(index["Value"] in table.indexes, f"unknown index {index['Value']}")
                keys = [_column_name(one) for one in hint.get("ColumnValues", ())]
                require(keys == table.indexes[index["Value"]][: len(keys)], "not the leading keys")

    # Expressions

    def _resolve(self, node, scope):
        """Return the table and name of a column."""
        *qualifier, name = (one["Value"] for one in node["MultiPartIdentifier"]["Identifiers"])
        for sources in scope:
            tables = [table for alias, table in sources.items() if qualifier in ([], [alias])]
            found = [table for table in tables if name in table.columns]
            require(len(found) <= 1, f"ambiguous column {name}")
            if found:
                return found[0], name
            if qualifier and tables:
                break
        raise InvalidSql(f"unknown column {'.'.join([*qualifier, name])}")

    def _kind(self, node, scope):  # noqa: C901, PLR0911, PLR0912 - one case for each kind of node
        def of(*names):
            return [self._kind(node[name], scope) for name in names if node[name]]

        def each(name):
            return [self._kind(one, scope) for one in node[name]]

        match node["is"]:
            case "NullLiteral":
                return None
            case "IntegerLiteral" | "NumericLiteral":
                return "int"
            case "StringLiteral":
                return "text"
            case "BinaryLiteral":
                return "binary"
            case "GlobalVariableExpression" if node["Name"] == "@@servername":
                return "text"
            case "GlobalVariableExpression":
                require(node["Name"][2:] in {"rowcount", "trancount", "options"}, node["Name"])
                return "int"
            case "VariableReference":
                require(node["Name"] in self.variables, f"undeclared variable {node['Name']}")
                return self.variables[node["Name"]]
            case "NextValueForExpression":
                name = _name(node["SequenceName"])
                require(name in self.checker.sequences, f"unknown sequence {name}")
                return "int"
            case "ColumnReferenceExpression":
                if node["ColumnType"] == "Wildcard":
                    return None
                table, name = self._resolve(node, scope)
                return table.columns[name].kind
            case (
                "ParenthesisExpression"
                | "UnaryExpression"
                | "BooleanParenthesisExpression"
                | "BooleanNotExpression"
                | "BooleanIsNullExpression"
            ):
                return of("Expression")[0]
            case "BinaryExpression" | "BooleanComparisonExpression":
                return _same(*of("FirstExpression", "SecondExpression"))
            case "BooleanBinaryExpression":
                return of("FirstExpression", "SecondExpression")
            case "LikePredicate":
                return _same("text", *of("FirstExpression", "SecondExpression"))
            case "InPredicate":
                return _same(*of("Expression", "Subquery"), *each("Values"))
            case "ExistsPredicate":
                return self._query(node["Subquery"]["QueryExpression"], scope)
            case "ScalarSubquery":
                columns = self._query(node["QueryExpression"], scope)
                require(len(columns) == 1, "a subquery must have one column")
                return columns[0][1]
            case "CoalesceExpression":
                return _same(*each("Expressions"))
            case "IIfCall" | "SearchedWhenClause":
                of("Predicate" if "Predicate" in node else "WhenExpression")
                return _same(*of(*node.keys() & {"ThenExpression", "ElseExpression"}))
            case "SearchedCaseExpression":
                return _same(*each("WhenClauses"), *of("ElseExpression"))
            case "CastCall" | "ConvertCall":
                of("Parameter")
                return _typed(node["DataType"]).kind
            case "FunctionCall":
                return self._call(node["FunctionName"]["Value"], node["Parameters"], scope)
        raise InvalidSql(f"no rule for {node['is']}")

    def _call(self, name, arguments, scope):
        require(name in _FUNCTIONS, f"unknown function {name}")
        if name == "datediff_big":
            unit, *arguments = arguments
            require(_column_name(unit) == "microsecond", "unknown unit")
        kinds = [self._kind(one, scope) for one in arguments]
        return kinds[0] if _FUNCTIONS[name] == "as its first argument" else _FUNCTIONS[name]
